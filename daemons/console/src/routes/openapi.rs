//! The description of the API. Each handler describes its success; the errors are the same for all.

use super::Routes;
use axum::{Extension, Json};
use serde_json::{Value, json};
use std::sync::Arc;
use utoipa::openapi::OpenApi;
use utoipa_axum::routes;

const ERRORS: [(&str, &str); 4] = [
    ("401", "The sign-in is missing, has ended or was revoked"),
    ("403", "The user's role may not do this"),
    ("4XX", "The request is wrong; the line says what helps"),
    ("503", "The cluster or a database does not answer; a change may still take effect"),
];

#[derive(Clone)]
pub(super) struct Description(Arc<Value>);

pub(super) fn routes() -> Routes {
    Routes::default().routes(routes!(describe))
}

fn members(object: &mut Value) -> impl Iterator<Item = &mut Value> {
    object.as_object_mut().into_iter().flat_map(|object| object.values_mut())
}

pub(super) fn complete(routes: &OpenApi) -> Description {
    let mut all = json!(routes);
    all["info"] = json!({ "title": "MooseNG console", "version": env!("CARGO_PKG_VERSION") });
    all["components"]["securitySchemes"] = json!({ "bearer": { "type": "http", "scheme": "bearer" } });
    all["security"] = json!([{ "bearer": [] }]);
    all["paths"]["/api/v1/login"]["post"]["security"] = json!([]);
    for operation in members(&mut all["paths"]).flat_map(members) {
        members(&mut operation["responses"]).for_each(|success| success["description"] = json!("Success"));
        for (status, meaning) in ERRORS {
            let content = json!({ "text/plain": { "schema": { "type": "string" } } });
            operation["responses"][status] = json!({ "description": meaning, "content": content });
        }
    }
    Description(Arc::new(all))
}

/// This description.
#[utoipa::path(get, path = "/openapi.json", responses((status = 200, body = Object)))]
async fn describe(Extension(description): Extension<Description>) -> Json<Value> {
    Json(Value::clone(&description.0))
}
