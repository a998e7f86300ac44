//! Reads a bucket's lifecycle rules, for which `object_store` has no call.

use super::transport::Transport;
use super::{S3Access, summary};
use mooseng_core::env::BucketError;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{HttpRequest, HttpRequestBody, HttpService};

/// The storage classes whose objects cannot be read without a restore.
const ARCHIVES: [&str; 2] = ["GLACIER", "DEEP_ARCHIVE"];

pub(super) struct Lifecycle {
    transport: Transport,
    url: String,
    region: String,
    credential: AwsCredential,
}

impl Lifecycle {
    pub(super) fn new(access: &S3Access, bucket: &str, transport: Transport) -> Self {
        let region = access.region.clone();
        let endpoint =
            access.endpoint.clone().unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
        let credential = AwsCredential {
            key_id: access.secret.access_key_id.clone(),
            secret_key: access.secret.secret_access_key.clone(),
            token: None,
        };
        let url = format!("{}/{bucket}?lifecycle=", endpoint.trim_end_matches('/'));
        Self { transport, url, region, credential }
    }

    pub(super) async fn expires(&self, prefix: &str) -> Result<bool, BucketError> {
        let failure = |error: &dyn std::error::Error| BucketError::Unavailable(error.to_string());
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.uri_mut() = self.url.parse().map_err(|error| failure(&error))?;
        let authorizer = AwsAuthorizer::new(&self.credential, "s3", &self.region);
        authorizer.try_authorize(&mut request, None).map_err(|error| failure(&error))?;
        let response = self.transport.call(request).await.map_err(|error| failure(&error))?;
        let status = response.status().as_u16();
        let body = response.into_body().bytes().await.map_err(|error| failure(&error))?;
        let text = String::from_utf8_lossy(&body);
        match status {
            200 => Ok(elements(&text, "Rule").any(|rule| removes(rule, prefix))),
            // The bucket has no rules, or the store knows none.
            404 | 405 | 501 => Ok(false),
            401 | 403 => Err(BucketError::Denied(summary(&text))),
            _ => Err(BucketError::Unavailable(summary(&text))),
        }
    }
}

fn elements<'a>(xml: &'a str, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let end = format!("</{name}>");
    let starts = Vec::from_iter(xml.split(&format!("<{name}>")).skip(1));
    starts.into_iter().filter_map(move |rest| Some(rest.split_once(&end)?.0))
}

/// Does the rule delete or archive current objects below the prefix? Ours have no tags.
fn removes(rule: &str, prefix: &str) -> bool {
    let has = |xml, name| elements(xml, name).next().is_some();
    let own = elements(rule, "Prefix").next().unwrap_or_default();
    let applies = elements(rule, "Status").any(|status| status == "Enabled")
        && !has(rule, "Tag")
        && (own.starts_with(prefix) || prefix.starts_with(own));
    let deletes = elements(rule, "Expiration").any(|when| has(when, "Days") || has(when, "Date"));
    let mut classes =
        elements(rule, "Transition").flat_map(|transition| elements(transition, "StorageClass"));
    applies && (deletes || classes.any(|class| ARCHIVES.contains(&class)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rules_that_remove_our_objects_count() {
        let days = "<Expiration><Days>30</Days></Expiration>";
        for (status, filter, action, expected) in [
            ("Enabled", "<Prefix/>", days, true),
            ("Enabled", "<Prefix>cluster/parts</Prefix>", days, true),
            ("Enabled", "", "<Transition><StorageClass>GLACIER</StorageClass></Transition>", true),
            ("Enabled", "", "<Transition><StorageClass>GLACIER_IR</StorageClass></Transition>", false),
            ("Disabled", "", days, false),
            ("Enabled", "<Prefix>logs/</Prefix>", days, false),
            ("Enabled", "<Tag><Key>a</Key></Tag>", days, false),
            (
                "Enabled",
                "",
                "<NoncurrentVersionExpiration><Days>1</Days></NoncurrentVersionExpiration>",
                false,
            ),
        ] {
            let rule = format!("<Filter>{filter}</Filter><Status>{status}</Status>{action}");
            assert_eq!(removes(&rule, "cluster/"), expected, "{rule}");
        }
    }
}
