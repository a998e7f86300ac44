//! Generates the function that describes a request for the audit log, from the method's option `noted`.

use protox::prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

/// Returns an expression of the type `Describe`. The error is a name that the request does not have.
pub(crate) fn describer(request: &MessageDescriptor, list: &str) -> Result<String, String> {
    let mut body = String::new();
    for word in list.split_whitespace() {
        let name = word.trim_end_matches('?');
        if name != word {
            body += &format!("if request.{name} == {}::default().{name} {{ return None; }} ", request.name());
        }
        let shown = match request.get_field_by_name(name) {
            Some(field) => show(&field),
            None if request.oneofs().any(|oneof| oneof.name() == name) => optional(name),
            None => return Err(name.to_owned()),
        };
        body += &format!("shown.extend({shown}.map(|value| format!(\"{name}={{value}}\"))); ");
    }
    if body.is_empty() {
        return Ok("|_| Some(String::new())".to_owned());
    }
    Ok(format!(
        "|message| {{ use super::*; let request: {} = prost::Message::decode(message).ok()?; \
         let mut shown: Vec<String> = Vec::new(); {body} Some(shown.join(\" \")) }}",
        request.name()
    ))
}

/// An expression for the text of a field, which is `None` if the field is absent.
fn show(field: &FieldDescriptor) -> String {
    let name = field.name();
    match field.kind() {
        _ if field.supports_presence() => optional(name),
        Kind::Bytes if !field.is_list() => {
            format!("Some(format!(\"{{:?}}\", String::from_utf8_lossy(&request.{name})))")
        }
        Kind::Enum(_) if !field.is_list() => format!("Some(format!(\"{{:?}}\", request.{name}()))"),
        _ => format!("Some(format!(\"{{:?}}\", request.{name}))"),
    }
}

fn optional(name: &str) -> String {
    format!("request.{name}.as_ref().map(|value| format!(\"{{value:?}}\"))")
}
