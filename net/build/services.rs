//! Generates, for each service in the .proto files, a trait to implement, an RPC handler that dispatches to
//! the trait, and a client.

use crate::modules::snake_case;
use crate::noted::describer;
use prost_build::{Comments, Method, Service, ServiceGenerator};
use protox::prost_reflect::{DescriptorPool, MethodDescriptor};
use std::collections::BTreeMap;
use std::error::Error;

const ROLES: &str = "Meta Chunk Mount Operator Reader Console Gateway Metalogger Auditor Broker Region";

/// A method's options, as defined in `options.proto`.
#[derive(Clone)]
struct Options {
    number: u32,
    one_way: bool,
    request_body: bool,
    reply_body: bool,
    high_priority: bool,
    /// Expressions of the type `Roles`.
    callers: String,
    served_by: String,
    /// An expression of the type `Option<Describe>`.
    noted: String,
}

/// The options of every method, by service and method.
pub(crate) struct Services {
    options: BTreeMap<(String, String), Options>,
}

impl Services {
    pub(crate) fn read(pool: &DescriptorPool) -> Result<Self, Box<dyn Error>> {
        let mut options = BTreeMap::new();
        let mut numbers = BTreeMap::new();
        for service in pool.services() {
            for method in service.methods() {
                let read = Options::read(pool, &method)?;
                if let Some(other) = numbers.insert(read.number, method.full_name().to_owned()) {
                    return Err(
                        format!("{} and {other} have the same method number", method.full_name()).into()
                    );
                }
                options.insert((service.name().to_owned(), method.name().to_owned()), read);
            }
        }
        Ok(Self { options })
    }
}

impl Options {
    fn read(pool: &DescriptorPool, method: &MethodDescriptor) -> Result<Self, Box<dyn Error>> {
        let values = method.options();
        let value = |name: &str| {
            let full_name = format!("mooseng.v1.{name}");
            let extension = pool.get_extension_by_name(&full_name).ok_or(format!("no option {full_name}"))?;
            Ok::<_, String>(values.get_extension(&extension).into_owned())
        };
        let switch = |name: &str| Ok::<_, String>(value(name)?.as_bool().unwrap_or(false));
        let served_by = pool.get_extension_by_name("mooseng.v1.served_by").ok_or("no option served_by")?;
        let served_by = method.parent_service().options().get_extension(&served_by).into_owned();
        let served_by = served_by.as_str().filter(|text| !text.is_empty()).unwrap_or("meta");
        let needs =
            |option: &str| format!("{} needs a valid `{option}`: see options.proto", method.full_name());
        let noted = pool.get_extension_by_name("mooseng.v1.noted").ok_or("no option noted")?;
        let noted = if values.has_extension(&noted) {
            let describer = describer(&method.input(), value("noted")?.as_str().unwrap_or_default());
            format!(
                "Some({})",
                describer.map_err(|field| format!("{}; `{field}` is no field", needs("noted")))?
            )
        } else {
            "None".to_owned()
        };
        let options = Self {
            noted,
            callers: value("callers")?.as_str().and_then(roles).ok_or_else(|| needs("callers"))?,
            served_by: roles(served_by).ok_or_else(|| needs("served_by"))?,
            number: value("number")?.as_u32().unwrap_or(0),
            one_way: switch("one_way")?,
            request_body: switch("request_body")?,
            reply_body: switch("reply_body")?,
            high_priority: switch("high_priority")?,
        };
        if options.number == 0 {
            return Err(format!("{} has no number", method.full_name()).into());
        }
        if options.one_way && (options.request_body || options.reply_body) {
            return Err(format!("{} is one-way and cannot carry a body", method.full_name()).into());
        }
        Ok(options)
    }
}

/// Translates a list of roles into an expression. `None` if it is empty or has an unknown word.
fn roles(list: &str) -> Option<String> {
    if list == "anyone" {
        return Some("mooseng_core::identity::Roles::ANYONE".to_owned());
    }
    let role = |word: &str| {
        let name = ROLES.split(' ').find(|name| name.to_lowercase() == word)?;
        Some(format!("mooseng_core::identity::Role::{name}"))
    };
    let roles: Vec<String> = list.split(' ').map(role).collect::<Option<_>>()?;
    Some(format!("mooseng_core::identity::Roles::of(&[{}])", roles.join(", ")))
}

impl ServiceGenerator for Services {
    fn generate(&mut self, service: Service, text: &mut String) {
        let methods: Vec<(&Method, Options)> = service
            .methods
            .iter()
            .map(|method| {
                (method, self.options[&(service.proto_name.clone(), method.proto_name.clone())].clone())
            })
            .collect();
        write_methods(&service, &methods, text);
        write_trait(&service, &methods, text);
        write_handler(&service, &methods, text);
        write_client(&service, &methods, text);
    }
}

fn constant(method: &Method) -> String {
    method.name.to_uppercase()
}

fn comment(comments: &Comments, indent: &str, text: &mut String) {
    for line in &comments.leading {
        text.push_str(&format!("{indent}/// {}\n", line.trim()));
    }
}

/// Generates a service's method descriptors, as constants and as a list.
fn write_methods(service: &Service, methods: &[(&Method, Options)], text: &mut String) {
    let name = &service.name;
    text.push_str(&format!("/// The methods of [`{name}`].\npub mod {}_methods {{\n", snake_case(name)));
    text.push_str("    use crate::rpc::Method;\n");
    for (method, options) in methods {
        text.push_str(&format!(
            "    pub static {}: Method = Method {{ number: {}, name: \"{name}.{}\", one_way: {}, \
             callers: {}, served_by: {}, noted: {} }};\n",
            constant(method),
            options.number,
            method.proto_name,
            options.one_way,
            options.callers,
            options.served_by,
            options.noted,
        ));
    }
    let all: Vec<String> = methods.iter().map(|(method, _)| format!("&{}", constant(method))).collect();
    text.push_str(&format!("    pub static ALL: &[&Method] = &[{}];\n}}\n\n", all.join(", ")));
}

fn write_trait(service: &Service, methods: &[(&Method, Options)], text: &mut String) {
    comment(&service.comments, "", text);
    text.push_str(&format!("pub trait {}: Clone + Send + Sync + 'static {{\n", service.name));
    for (method, options) in methods {
        comment(&method.comments, "    ", text);
        let body = if options.request_body { ", body: bytes::Bytes" } else { "" };
        let output = if options.one_way {
            "()".to_owned()
        } else {
            let reply = if options.reply_body {
                format!("({}, mooseng_core::env::Body)", method.output_type)
            } else {
                method.output_type.clone()
            };
            format!("Result<{reply}, crate::rpc::Status>")
        };
        text.push_str(&format!(
            "    fn {}(&self, call: crate::rpc::Call, request: {}{body}) -> impl Future<Output = {output}> + Send;\n",
            method.name, method.input_type,
        ));
    }
    text.push_str("}\n\n");
}

/// Generates an expression that tests whether `method` is one of the `wanted` methods.
fn matching(methods: &[(&Method, Options)], wanted: impl Fn(&Options) -> bool) -> String {
    let wanted = methods.iter().filter(|(_, options)| wanted(options));
    let numbers: Vec<u32> = wanted.map(|(_, options)| options.number).collect();
    format!("{numbers:?}.contains(&method)")
}

fn write_handler(service: &Service, methods: &[(&Method, Options)], text: &mut String) {
    let name = &service.name;
    let (all, module) = (|_: &Options| true, snake_case(name));
    let (numbers, high_priority) =
        (matching(methods, all), matching(methods, |options| options.high_priority));
    text.push_str(&format!(
        "/// Dispatches RPCs to a [`{name}`].\n\
         #[derive(Clone)]\npub struct {name}Handler<S> {{\n    service: S,\n}}\n\n\
         impl<S> {name}Handler<S> {{\n    pub fn new(service: S) -> Self {{\n        \
         Self {{ service }}\n    }}\n}}\n\n\
         impl<S: {name}> crate::rpc::Handler for {name}Handler<S> {{\n    \
         fn serves(&self, method: u32) -> bool {{\n        {numbers}\n    }}\n\n    \
         fn is_high_priority(&self, method: u32) -> bool {{\n        {high_priority}\n    }}\n\n    \
         fn callers(&self, method: u32) -> mooseng_core::identity::Roles {{\n        \
         crate::rpc::Method::callers_of({module}_methods::ALL, method)\n    }}\n\n    \
         async fn handle(&self, method: u32, incoming: crate::rpc::Incoming) \
         -> Result<crate::rpc::CallReply, crate::rpc::Status> {{\n        \
         match method {{\n"
    ));
    for (method, options) in methods {
        let body = if options.request_body { ", incoming.body" } else { "" };
        // Without the box, each call would move a future as large as that of the largest method.
        let call = format!(
            "Box::pin(self.service.{}(incoming.call, crate::rpc::decode_request(\"{name}.{}\", incoming.message)?{body})).await",
            method.name, method.proto_name
        );
        let arm = match (options.one_way, options.reply_body) {
            (true, _) => format!("{call};\n                Ok(crate::rpc::CallReply::nothing())"),
            (false, true) => {
                format!(
                    "let (reply, body) = {call}?;\n                Ok(crate::rpc::CallReply::of(&reply, body))"
                )
            }
            (false, false) => format!(
                "let reply = {call}?;\n                \
                 Ok(crate::rpc::CallReply::of(&reply, mooseng_core::env::Body::Empty))"
            ),
        };
        text.push_str(&format!(
            "            {} => {{\n                {arm}\n            }}\n",
            options.number
        ));
    }
    text.push_str(
        "            other => Err(crate::rpc::Status::unimplemented(other)),\n        }\n    }\n}\n\n",
    );
}

fn write_client(service: &Service, methods: &[(&Method, Options)], text: &mut String) {
    let name = &service.name;
    text.push_str(&format!(
        "/// Calls a [`{name}`] over a channel.\n\
         #[derive(Clone)]\npub struct {name}Client {{\n    channel: crate::rpc::Channel,\n}}\n\n\
         impl {name}Client {{\n    \
         pub fn new(channel: crate::rpc::Channel) -> Self {{\n        Self {{ channel }}\n    }}\n\n    \
         pub fn channel(&self) -> &crate::rpc::Channel {{\n        &self.channel\n    }}\n"
    ));
    for (method, options) in methods {
        text.push('\n');
        comment(&method.comments, "    ", text);
        write_client_method(service, method, options, text);
    }
    text.push_str("}\n\n");
}

fn write_client_method(service: &Service, method: &Method, options: &Options, text: &mut String) {
    let description = format!("&{}_methods::{}", snake_case(&service.name), constant(method));
    let (name, input, output) = (&method.name, &method.input_type, &method.output_type);
    if options.one_way {
        text.push_str(&format!(
            "    pub fn {name}(&self, request: &{input}) -> Result<(), crate::rpc::CallError> {{\n        \
             self.channel.notify_message({description}, request)\n    }}\n"
        ));
        return;
    }
    let (parameter, body) = if options.request_body {
        (", body: mooseng_core::env::Body", "body")
    } else {
        ("", "mooseng_core::env::Body::Empty")
    };
    let (result, finish) = if options.reply_body {
        (format!("({output}, bytes::Bytes)"), "Ok((reply, body))")
    } else {
        (output.clone(), "Ok(reply)")
    };
    let binding = if options.reply_body { "(reply, body)" } else { "(reply, _)" };
    text.push_str(&format!(
        "    pub async fn {name}(&self, request: &{input}{parameter}, deadline: mooseng_core::time::Instant) \
         -> Result<{result}, crate::rpc::CallError> {{\n        \
         let {binding} = self.channel.call_message({description}, request, {body}, deadline).await?;\n        \
         {finish}\n    }}\n"
    ));
}
