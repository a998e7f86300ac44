//! Where a bucket is, and its secret. No error repeats a part of the secret.

use hyper::Uri;
use mooseng_net::buckets::TEXT_BYTES_MAX;
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct S3Access {
    /// `s3://BUCKET/PREFIX`.
    pub(crate) url: String,
    /// `None` is Amazon's for the region.
    pub(crate) endpoint: Option<String>,
    pub(crate) region: String,
    pub(crate) secret: S3Secret,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct S3Secret {
    pub(super) access_key_id: String,
    pub(super) secret_access_key: String,
}

impl S3Secret {
    /// Reads a credentials file of the AWS tools, or their environment variables.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let values = |name: &str| {
            let pairs = text.lines().filter_map(|line| line.trim_start_matches("export ").split_once('='));
            let named = pairs.filter(|(key, _)| key.trim().eq_ignore_ascii_case(name));
            Vec::from_iter(named.map(|(_, value)| value.trim().trim_matches(['"', '\''])))
        };
        if !values("aws_session_token").is_empty() {
            return Err("secret: a session token expires; use the access key of a user".to_owned());
        }
        let only = |name: &str| match values(name)[..] {
            [value] => Ok(value.to_owned()),
            _ => Err(format!("secret: the file must have exactly one line `{name} = VALUE`")),
        };
        Ok(Self {
            access_key_id: only("aws_access_key_id")?,
            secret_access_key: only("aws_secret_access_key")?,
        })
    }
}

impl S3Access {
    /// The prefix is empty, or ends with a slash.
    pub(super) fn bucket_and_prefix(&self) -> Result<(&str, String), String> {
        let path = self.url.strip_prefix("s3://").unwrap_or_default().trim_end_matches('/');
        if self.url.len() > TEXT_BYTES_MAX || !path.split('/').all(is_word) {
            return Err(format!(
                "url: write s3://BUCKET/PREFIX, with at most {TEXT_BYTES_MAX} letters, digits, `.`, `-` and `_`"
            ));
        }
        Ok(path
            .split_once('/')
            .map_or((path, String::new()), |(bucket, prefix)| (bucket, format!("{prefix}/"))))
    }

    pub(super) fn uses_tls(&self) -> bool {
        self.endpoint.as_ref().is_none_or(|endpoint| !endpoint.starts_with("http://"))
    }

    /// Checks all that goes into the headers of requests.
    pub(super) fn check(&self) -> Result<(), String> {
        if !self.endpoint.as_deref().is_none_or(is_endpoint) {
            return Err("endpoint: write https://HOST or http://HOST, with :PORT if needed".to_owned());
        }
        if !is_word(&self.region) {
            return Err("s3-region: write a name such as eu-central-1".to_owned());
        }
        let is_key = |key: &str| !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_graphic());
        if !is_key(&self.secret.access_key_id) || !is_key(&self.secret.secret_access_key) {
            return Err(
                "secret: a key is empty, or has a space or a character outside ASCII; copy it again".into()
            );
        }
        Ok(())
    }
}

fn is_word(text: &str) -> bool {
    !text.trim_matches('.').is_empty()
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
}

fn is_endpoint(text: &str) -> bool {
    let Ok(uri) = text.parse::<Uri>() else { return false };
    let (Some(scheme @ ("http" | "https")), Some(host)) = (uri.scheme_str(), uri.host()) else {
        return false;
    };
    let port = uri.port_u16().map(|port| format!(":{port}")).unwrap_or_default();
    !host.is_empty() && text.trim_end_matches('/') == format!("{scheme}://{host}{port}")
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROFILE: &str = "[default]\naws_access_key_id = id\naws_secret_access_key = a/b=\n";

    #[test]
    fn a_secret_has_one_pair_of_keys() {
        let secret = S3Secret::parse(PROFILE).unwrap();
        assert_eq!((&*secret.access_key_id, &*secret.secret_access_key), ("id", "a/b="));
        assert!(S3Secret::parse("export AWS_ACCESS_KEY_ID='id'\nAWS_SECRET_ACCESS_KEY=a/b=") == Ok(secret));
        for text in [String::new(), PROFILE.repeat(2), format!("{PROFILE}aws_session_token = t")] {
            assert!(S3Secret::parse(&text).is_err(), "{text}");
        }
    }

    #[test]
    fn locations_are_checked() {
        let access = |url: &str| S3Access {
            url: url.to_owned(),
            endpoint: None,
            region: "here".to_owned(),
            secret: S3Secret::parse(PROFILE).unwrap(),
        };
        assert_eq!(access("s3://b/").bucket_and_prefix(), Ok(("b", String::new())));
        assert_eq!(access("s3://b/one/two").bucket_and_prefix(), Ok(("b", "one/two/".to_owned())));
        for url in ["b/one", "s3://", "s3://b//one", "s3://b/..", "s3://b/o ne"] {
            assert!(access(url).bucket_and_prefix().is_err(), "{url}");
        }
        assert!(is_endpoint("https://s3.example.com/") && is_endpoint("http://[::1]:9000"));
        for text in ["host:9000", "ftp://host", "http://host/b", "http://user:key@host", "http://host:99999"]
        {
            assert!(!is_endpoint(text), "{text}");
        }
    }
}
