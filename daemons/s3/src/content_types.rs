//! The content types of files from mounts, by their extensions.

pub(crate) const UNKNOWN: &str = "application/octet-stream";

/// Each type with its extensions.
const TYPES: &str = "\
    application/gzip gz tgz, application/json json map, application/pdf pdf, application/vnd.apache.parquet parquet, \
    application/vnd.apple.mpegurl m3u8, application/wasm wasm, application/x-tar tar, application/xml xml, \
    application/yaml yaml yml, application/zip zip, application/zstd zst, \
    audio/flac flac, audio/mp4 m4a, audio/mpeg mp3, audio/ogg ogg opus, audio/wav wav, \
    font/otf otf, font/ttf ttf, font/woff woff, font/woff2 woff2, \
    image/avif avif, image/bmp bmp, image/gif gif, image/heic heic, image/jpeg jpg jpeg, image/png png, \
    image/svg+xml svg, image/tiff tif tiff, image/webp webp, image/x-icon ico, \
    text/css css, text/csv csv, text/html html htm, text/javascript js mjs, text/markdown md, text/plain txt log, \
    text/vtt vtt, video/mp4 mp4 m4v, video/quicktime mov, video/webm webm, video/x-matroska mkv";

pub(crate) fn of_key(key: &str) -> &'static str {
    let Some((_, extension)) = key.rsplit_once('.') else { return UNKNOWN };
    let mut types = TYPES.split(", ").filter_map(|entry| entry.split_once(' '));
    let found = types.find(|(_, known)| known.split(' ').any(|known| known.eq_ignore_ascii_case(extension)));
    found.map_or(UNKNOWN, |(name, _)| name)
}
