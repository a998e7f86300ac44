//! The description of the API. Each route describes its success; the errors are the same for all.

use super::actions::{self, Route, parameter_name};
use super::{Routes, login, own_routes};
use axum::Json;
use clap::{Arg, ArgAction};
use mooseng_admin::action::{DryRun, Schemas, to_json};
use mooseng_admin::error::ErrorReply;
use mooseng_admin::path::NsPath;
use mooseng_core::identity::Role;
use serde_json::{Value, json};
use std::any::TypeId;
use std::sync::LazyLock;
use utoipa::openapi::path::{HttpMethod, OperationBuilder, ParameterBuilder, ParameterIn};
use utoipa::openapi::request_body::RequestBodyBuilder;
use utoipa::openapi::schema::{AnyOfBuilder, ArrayBuilder, ObjectBuilder, Type};
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{Content, Info, OpenApi, Ref, RefOr, Required, ResponseBuilder, Schema};
use utoipa::{PartialSchema, ToSchema};
use utoipa_axum::routes;

const JSON: &str = "application/json";
const ERRORS: [(&str, &str); 4] = [
    ("401", "The sign-in is missing, has ended or was revoked"),
    ("403", "The user's role may not do this"),
    ("4XX", "The request is wrong; the message says what helps"),
    ("503", "The cluster or a database does not answer; a change may still take effect"),
];

pub(super) fn routes() -> Routes {
    Routes::default().routes(routes!(describe))
}

/// This description.
#[utoipa::path(get, path = "/openapi.json", responses((status = 200, body = Object)))]
async fn describe() -> Json<Value> {
    static DESCRIPTION: LazyLock<Value> = LazyLock::new(description);
    Json(DESCRIPTION.clone())
}

/// The OpenAPI file. The tag of an operation is the role that it needs, apart from an operator's.
pub fn description() -> Value {
    let mut api = login::public_routes().into_openapi();
    let mut schemas = vec![("ErrorReply".to_owned(), ErrorReply::schema())];
    ErrorReply::schemas(&mut schemas);
    for (role, routes) in own_routes() {
        let mut own = routes.into_openapi();
        for path in own.paths.paths.values_mut() {
            for operation in [&mut path.get, &mut path.post, &mut path.delete].into_iter().flatten() {
                operation.tags = Some(vec![tag(role)]);
            }
        }
        api.merge(own);
    }
    for route in actions::all() {
        let method = if route.is_post { HttpMethod::Post } else { HttpMethod::Get };
        api.paths.add_path_operation(route.path(), vec![method], operation(route, &mut schemas));
    }
    let mut all = OpenApi::default().nest("/api/v1", api);
    all.info = Info::new("MooseNG console", env!("CARGO_PKG_VERSION"));
    all.security = Some(vec![SecurityRequirement::new("bearer", Vec::<String>::new())]);
    let components = all.components.get_or_insert_default();
    components.add_security_scheme("bearer", SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer)));
    for (name, schema) in schemas {
        let known = components.schemas.entry(name.clone()).or_insert_with(|| schema.clone());
        assert!(*known == schema, "two types of replies are called {name}");
    }
    with_errors(to_json(&all))
}

fn tag(role: Option<Role>) -> String {
    role.map_or("any".to_owned(), |role| format!("{role:?}").to_lowercase())
}

fn members(object: &mut Value) -> impl Iterator<Item = &mut Value> {
    object.as_object_mut().into_iter().flat_map(|object| object.values_mut())
}

fn with_errors(mut all: Value) -> Value {
    all["paths"]["/api/v1/login"]["post"]["security"] = Value::Array(Vec::new());
    for (status, meaning) in ERRORS {
        let reply = ResponseBuilder::new()
            .description(meaning)
            .content(JSON, Content::new(Some(Ref::from_schema_name("ErrorReply"))));
        all["components"]["responses"][status] = to_json(&reply.build());
    }
    for operation in members(&mut all["paths"]).flat_map(members) {
        members(&mut operation["responses"]).for_each(|success| success["description"] = "Success".into());
        for (status, _) in ERRORS {
            operation["responses"][status] = json!({ "$ref": format!("#/components/responses/{status}") });
        }
    }
    all
}

fn operation(route: Route, schemas: &mut Schemas) -> OperationBuilder {
    let arguments = route.arguments();
    let mut reply = (route.action.schema)(schemas);
    if arguments.iter().any(|argument| argument.get_id() == "dry_run") {
        reply = Schema::AnyOf(AnyOfBuilder::new().item(reply).item(DryRun::schema()).build()).into();
    }
    let method = if route.is_post { "post" } else { "get" };
    let operation = OperationBuilder::new()
        .operation_id(Some(format!("{method}_{}", route.action.name.replace([' ', '-'], "_"))))
        .summary((route.action.command)().get_about().map(ToString::to_string))
        .description(Some(format!("The same as `mooseng {} --json`.", route.action.name)))
        .tag(tag(Some(route.role())))
        .response("200", ResponseBuilder::new().content(JSON, Content::new(Some(reply))));
    if !route.is_post {
        let parameter = |argument: &Arg| {
            let required = if argument.is_required_set() { Required::True } else { Required::False };
            ParameterBuilder::new()
                .name(parameter_name(argument))
                .parameter_in(ParameterIn::Query)
                .required(required)
                .schema(Some(schema_of(argument)))
                .build()
        };
        return arguments.iter().map(parameter).fold(operation, OperationBuilder::parameter);
    }
    let mut body = ObjectBuilder::new();
    for argument in &arguments {
        body = body.property(parameter_name(argument), schema_of(argument));
        if argument.is_required_set() {
            body = body.required(parameter_name(argument));
        }
    }
    operation.request_body(Some(
        RequestBodyBuilder::new()
            .required(Some(Required::True))
            .content(JSON, Content::new(Some(body)))
            .build(),
    ))
}

/// A value is written as on the command line. A plain number may also be one of JSON.
fn schema_of(argument: &Arg) -> RefOr<Schema> {
    let kind = if matches!(argument.get_action(), ArgAction::SetTrue) { Type::Boolean } else { Type::String };
    let is_path = argument.get_value_parser().type_id() == TypeId::of::<NsPath>();
    let one = ObjectBuilder::new()
        .schema_type(kind)
        .description(argument.get_help().map(ToString::to_string))
        .examples(is_path.then_some("/"));
    match argument.get_action() {
        ArgAction::Append => ArrayBuilder::new().items(one).into(),
        _ => one.into(),
    }
}
