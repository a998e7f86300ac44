//! The rules of S3 on a mount: buckets are directories, and keys are paths.
//!
//! A reply shows or acknowledges only committed changes, and no reader sees a partial object. This crate knows neither
//! HTTP nor signatures, and its caller computes all checksums.

mod buckets;
mod codec;
mod conditions;
mod crc;
mod error;
mod etag;
mod id;
mod listing;
mod location;
mod names;
mod next_pages;
mod objects;
mod pruning;
mod reader;
mod record;
mod request;
mod scan;
mod tree;
mod upload_listing;
mod uploads;
mod writer;

pub use buckets::BucketInfo;
pub use conditions::{ByteRange, Condition, ReadConditions};
pub use crc::{Crc, CrcKind};
pub use error::Error;
pub use etag::Etag;
pub use id::UniqueId;
pub use listing::{ListPage, NextPage};
pub use location::Location;
pub use objects::{Config, Objects, Reply};
pub use reader::Reader;
pub use record::{Metadata, ObjectInfo, ObjectRecord, Parts, UploadRecord};
pub use scan::{ListRequest, ListToken};
pub use upload_listing::{UploadInfo, UploadPage};
pub use uploads::{Completion, PartPage};
pub use writer::Writer;

type Result<T, E = Error> = std::result::Result<T, E>;
