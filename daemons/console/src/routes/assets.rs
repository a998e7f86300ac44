//! The files of `web/`, which are part of the binary.

use crate::error::{ConsoleError, Result};
use axum::http::{Method, Uri, header};
use axum::response::{IntoResponse, Response};

macro_rules! embed {
    ($($name:literal,)*) => {
        &[$((concat!("/", $name), include_str!(concat!("../../web/", $name)))),*]
    };
}

const FILES: &[(&str, &str)] = embed![
    "actions.js",
    "api.js",
    "app.js",
    "audit.js",
    "charts.js",
    "dom.js",
    "format.js",
    "history.js",
    "holders.js",
    "icon.svg",
    "index.html",
    "metaloggers.js",
    "pages/bench.js",
    "pages/clients.js",
    "pages/data.js",
    "pages/events.js",
    "pages/files.js",
    "pages/metadata.js",
    "pages/overview.js",
    "pages/performance.js",
    "pages/regions.js",
    "pages/servers.js",
    "snapshots.js",
    "state.js",
    "style.css",
    "trash.js",
    "widgets.js",
];

fn file(path: &str) -> Option<&'static str> {
    FILES.iter().find(|(name, _)| *name == path).map(|(_, text)| *text)
}

pub(super) async fn serve(method: Method, uri: Uri) -> Result<Response> {
    let first = uri.path().split('/').nth(1).unwrap_or_default();
    let is_page = ["", "login"].contains(&first) || file(&format!("/pages/{first}.js")).is_some();
    let path = if is_page { "/index.html" } else { uri.path() };
    let (Method::GET | Method::HEAD, Some(text)) = (method, file(path)) else {
        return Err(ConsoleError::NotFound(
            "there is no such page; /api/v1/openapi.json lists the routes".to_owned(),
        ));
    };
    let media_type = match path.rsplit('.').next() {
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/html; charset=utf-8",
    };
    Ok(([(header::CONTENT_TYPE, media_type)], text).into_response())
}
