//! The object `identity`, which binds a bucket's prefix to one cluster. Two clusters in one prefix would delete each
//! other's objects as garbage.

use super::object::PARTS_PREFIX;
use mooseng_core::env::{Bucket, BucketError, Progress};
use mooseng_core::id::{ClusterId, ServerId};
use mooseng_core::label::Label;
use mooseng_core::random::Rng;

const NAME: &str = "identity";
const HEADER: &str = "mooseng bucket 1";
const BYTES_MAX: u64 = 1_024;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BucketIdentity {
    pub cluster: ClusterId,
    pub label: Label,
    /// Random. Only those who can read the bucket know it.
    pub token: String,
}

impl BucketIdentity {
    pub fn draw(cluster: ClusterId, label: Label, rng: &mut impl Rng) -> Self {
        Self { cluster, label, token: format!("{:016x}{:016x}", rng.word(), rng.word()) }
    }

    pub fn number(&self) -> ServerId {
        ServerId::of_bucket(&self.token)
    }

    fn encode(&self) -> String {
        format!("{HEADER}\ncluster {}\nlabel {}\ntoken {}\n", self.cluster.0, self.label, self.token)
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut lines = std::str::from_utf8(bytes).ok()?.lines().skip(1);
        let mut field = |name: &str| lines.next()?.strip_prefix(name);
        let identity = Self {
            cluster: ClusterId(field("cluster ")?.parse().ok()?),
            label: field("label ")?.parse().ok()?,
            token: field("token ")?.to_owned(),
        };
        (identity.encode().as_bytes() == bytes).then_some(identity)
    }

    /// `None` if the object is no identity.
    pub async fn read(bucket: &dyn Bucket) -> Result<Option<Self>, BucketError> {
        Ok(Self::decode(&bucket.read(NAME, 0..BYTES_MAX, &Progress::default()).await?.bytes))
    }

    /// Gives an unused prefix this identity, or returns the one that another host of the cluster has stored. It also
    /// tries each kind of request. The error is one line for the operator.
    pub async fn claim(&self, bucket: &dyn Bucket) -> Result<Self, String> {
        let parts = bucket.list(PARTS_PREFIX, "", 1).await.map_err(|error| Self::failure("list", &error))?;
        let stored = match Self::read(bucket).await {
            Err(BucketError::Absent) if !parts.objects.is_empty() => {
                return Err(format!(
                    "it has parts, but no object `{NAME}`; restore that, or choose another prefix"
                ));
            }
            Err(BucketError::Absent) => {
                self.check_writes(bucket).await?;
                match bucket.create(NAME, self.encode().into(), "", &Progress::default()).await {
                    Ok(()) | Err(BucketError::Exists) => Self::read(bucket).await,
                    Err(error) => return Err(Self::failure("write to", &error)),
                }
            }
            stored => stored,
        };
        match stored.map_err(|error| Self::failure("read", &error))? {
            None => Err(format!("its object `{NAME}` has an unknown format; choose another prefix")),
            Some(Self { cluster, .. }) if cluster != self.cluster => {
                Err(format!("it belongs to {cluster}, another cluster; choose another prefix"))
            }
            Some(Self { label, .. }) if label != self.label => {
                Err(format!("it has the label {label}; use that label, or choose another prefix"))
            }
            Some(stored) if stored == *self => Ok(stored),
            Some(stored) => self.check_writes(bucket).await.map(|()| stored),
        }
    }

    async fn check_writes(&self, bucket: &dyn Bucket) -> Result<(), String> {
        let name = format!("trials/{}", self.number().0);
        let progress = Progress::default();
        let create = || bucket.create(&name, HEADER.into(), "00", &progress);
        create().await.map_err(|error| Self::failure("write to", &error))?;
        let second = create().await;
        let read = bucket.read(&name, 1..3, &Progress::default()).await;
        bucket.delete(&[name]).await.map_err(|error| Self::failure("delete from", &error))?;
        let read = read.map_err(|error| Self::failure("read", &error))?;
        match second {
            Err(BucketError::Exists) if read.tag == "00" && read.bytes == HEADER[1..3] => Ok(()),
            Err(BucketError::Exists) => {
                Err("it ignores ranges or user metadata; use another object store".into())
            }
            Ok(()) => Err("it ignores conditional writes (If-None-Match); use another object store".into()),
            Err(error) => Err(Self::failure("write to", &error)),
        }
    }

    /// Describes a failed request, with its remedy.
    pub fn failure(action: &str, error: &BucketError) -> String {
        let remedy = match error {
            BucketError::Absent => "create the bucket first",
            BucketError::Denied(_) => "check the secret, its permissions and this host's clock",
            BucketError::Exists | BucketError::Unavailable(_) => {
                "check the endpoint, the region and the network"
            }
        };
        format!("cannot {action} it: {error}; {remedy}")
    }
}
