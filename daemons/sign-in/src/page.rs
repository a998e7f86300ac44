//! The page, before and after a sign-in. It has no script.

use crate::offers::{Offers, TOKEN_MINUTES};
use crate::settings::{Settings, password_fields};
use axum::response::Html;
use mooseng_net::hosts::{command_with_token, to_hex};

pub(crate) const STYLE: &str = include_str!("style.css");

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

fn frame(title: &str, body: &str) -> Html<String> {
    let title = escaped(title);
    Html(format!(
        r#"<!doctype html>
<html lang="en"><meta charset="utf-8"><meta name="viewport" content="width=device-width, initial-scale=1">
<title>{title}</title><link rel="stylesheet" href="/style.css">
<main><h1>{title}</h1>
{body}</main></html>
"#
    ))
}

fn form(action: &str, fields: &[String], button: &str) -> String {
    let mut html = format!(r#"<form method="post" action="{action}">"#);
    for (index, field) in fields.iter().enumerate() {
        let kind = if index == 0 { "text" } else { "password" };
        let field = escaped(field);
        html += &format!(
            r#"<label>{field}<input name="{field}" type="{kind}" autocapitalize="none" required></label>"#
        );
    }
    html + &format!("<button>{button}</button></form>\n")
}

/// Offers each method.
pub(crate) fn methods(settings: &Settings, problem: Option<&str>) -> Html<String> {
    let mut body = problem.map(|line| format!("<p role=\"alert\">{line}</p>\n")).unwrap_or_default();
    if let Some(oidc) = &settings.oidc {
        let host = escaped(oidc.issuer.url().host_str().unwrap_or_default());
        body += &format!("<p><a class=\"button\" href=\"/oidc\">Continue at {host}</a></p>\n");
    }
    if settings.ldap.is_some() {
        body += &form("/ldap", &password_fields(), "Sign in");
    }
    for (name, plugin) in &settings.plugins {
        body += &form(&format!("/plugin/{name}"), &plugin.fields, &format!("Sign in by {name}"));
    }
    frame("Sign in to MooseNG", &body)
}

pub(crate) fn offers(name: &str, offers: &Offers) -> Html<String> {
    let mut body = format!(
        "<p>Each link and command works once, within {TOKEN_MINUTES} minutes, and gives access for 8 hours.</p>\n"
    );
    if !offers.roles.is_empty() {
        body += "<h2>Console</h2>\n";
        if offers.consoles.is_empty() {
            body += "<p>No console is running.</p>\n";
        }
    }
    for (role, token) in &offers.roles {
        let role = role.as_str();
        let secret = to_hex(&token.secret.0);
        for console in offers.consoles.iter().filter(|url| url.starts_with("http")) {
            let url = escaped(console.trim_end_matches('/'));
            body += &format!(
                "<p><a class=\"button\" href=\"{url}/login#{secret}\">Open as {role}</a> {url}</p>\n"
            );
        }
    }
    for (export, token) in &offers.exports {
        let name = export.name();
        let path = escaped(&String::from_utf8_lossy(&export.path));
        let access = if export.rule.writable { "read and write" } else { "read only" };
        let arguments = format!("mount --background --credential ~/.mooseng/{name}.pem - ~/{name}");
        let command = escaped(&command_with_token(token, &arguments));
        body += &format!("<h2>Mount {path} <small>{access}</small></h2>\n<pre>{command}</pre>\n");
    }
    if !offers.exports.is_empty() {
        body += "<p>If the directory is mounted already, the same command renews its access.</p>\n";
    }
    frame(&format!("Signed in as {name}"), &body)
}
