//! Generates conversions from lists of field names. A field's type selects its encoding and validation.

use super::Malformed;
use super::data::{file_class, slice};
use super::field::{checked, inode, mode, session};
use bytes::Bytes;
use mooseng_core::class::FileClass;
use mooseng_core::history::View;
use mooseng_core::id::{InodeId, SessionId, SliceId};
use mooseng_core::namespace::{DirPage, Name, Refusal, Target, XattrName};
use mooseng_core::time::WallTime;

/// A value that travels in a protobuf field of type `Wire`.
pub(super) trait Field<Wire>: Sized {
    fn put(&self) -> Wire;

    /// Validates a received value. `field` is its path in the .proto files.
    fn take(field: &'static str, wire: Wire) -> Result<Self, Malformed>;
}

impl<Wire, T: Field<Wire>> Field<Vec<Wire>> for Vec<T> {
    fn put(&self) -> Vec<Wire> {
        self.iter().map(T::put).collect()
    }

    fn take(field: &'static str, wire: Vec<Wire>) -> Result<Self, Malformed> {
        wire.into_iter().map(|one| T::take(field, one)).collect()
    }
}

/// Implements [`Field`]. Each row is `Type as Wire: encoder, decoder;`.
macro_rules! fields {
    ($($type:ty as $wire:ty: $put:expr, $take:expr;)*) => {$(
        impl Field<$wire> for $type {
            fn put(&self) -> $wire {
                let put: fn(&Self) -> $wire = $put;
                put(self)
            }

            fn take(field: &'static str, wire: $wire) -> Result<Self, Malformed> {
                let take: fn(&'static str, $wire) -> Result<Self, Malformed> = $take;
                take(field, wire)
            }
        }
    )*};
}

fields! {
    u32 as u32: Clone::clone, |_, wire| Ok(wire);
    u64 as u64: Clone::clone, |_, wire| Ok(wire);
    Bytes as Bytes: Clone::clone, |_, wire| Ok(wire);
    WallTime as i64: |time| time.0, |_, wire| Ok(WallTime(wire));
    // Only modes have 16 bits.
    u16 as u32: |mode| u32::from(*mode), mode;
    InodeId as u64: |id| id.raw(), inode;
    Option<InodeId> as Option<u64>: |id| id.map(InodeId::raw),
        |field, wire| wire.map(|raw| inode(field, raw)).transpose();
    View as u64: |view| view.raw(), super::field::view;
    SliceId as u64: |id| id.raw(), slice;
    SessionId as u64: |id| id.0, session;
    FileClass as u32: |class| class.to_raw(), file_class;
    Name as Bytes: |name| name.clone().into_bytes(), |field, wire| checked(field, "name", wire, Name::new);
    DirPage as Bytes: |page| page.bytes().clone(),
        |field, wire| checked(field, "page", wire, |bytes| DirPage::decode(&bytes).ok_or(Refusal::Invalid));
    Target as Bytes: |target| target.clone().into_bytes(),
        |field, wire| checked(field, "target", wire, Target::new);
    XattrName as Bytes: |name| name.clone().into_bytes(),
        |field, wire| checked(field, "name", wire, XattrName::new);
}

/// Converts enums whose variants have the same names in `proto`. Unspecified and unknown values are malformed.
macro_rules! enums {
    ($($type:ident { $($variant:ident),* $(,)? })*) => {$(
        impl From<$type> for proto::$type {
            fn from(value: $type) -> Self {
                match value {
                    $($type::$variant => Self::$variant,)*
                }
            }
        }

        impl Field<i32> for $type {
            fn put(&self) -> i32 {
                proto::$type::from(*self) as i32
            }

            fn take(field: &'static str, wire: i32) -> Result<Self, Malformed> {
                match proto::$type::try_from(wire) {
                    $(Ok(proto::$type::$variant) => Ok(Self::$variant),)*
                    Ok(proto::$type::Unspecified) | Err(_) => super::field::unknown(field, wire),
                }
            }
        }
    )*};
}

/// Converts structs whose fields have the same names in `proto`. Each row is `"path" => Type { fields }`.
macro_rules! messages {
    ($($path:literal => $type:ident { $($field:ident),* $(,)? })*) => {$(
        impl From<&$type> for proto::$type {
            fn from(value: &$type) -> Self {
                Self { $($field: value.$field.put()),* }
            }
        }

        impl TryFrom<proto::$type> for $type {
            type Error = Malformed;

            fn try_from(wire: proto::$type) -> Result<Self, Malformed> {
                Ok(Self { $($field: Field::take(concat!($path, ".", stringify!($field)), wire.$field)?),* })
            }
        }
    )*};
}

/// Converts an enum to a message with the oneof `kind`. Each row is `"path" => Variant { fields }`. Variants whose
/// message has another shape get an arm in `put` and one in `take`.
macro_rules! oneof {
    (
        $type:ident in $module:ident { $($path:literal => $variant:ident { $($field:ident),* })* }
        put { $($put:tt)* }
        take { $($take:tt)* }
    ) => {
        impl From<&$type> for proto::$type {
            fn from(value: &$type) -> Self {
                let kind = match value {
                    $($type::$variant { $($field),* } => {
                        proto::$module::Kind::$variant(proto::$variant { $($field: $field.put()),* })
                    })*
                    $($put)*
                };
                Self { kind: Some(kind) }
            }
        }

        impl TryFrom<proto::$type> for $type {
            type Error = Malformed;

            fn try_from(wire: proto::$type) -> Result<Self, Malformed> {
                Ok(match required(concat!(stringify!($module), ".kind"), wire.kind)? {
                    $(proto::$module::Kind::$variant(wire) => $type::$variant {
                        $($field: Field::take(concat!($path, ".", stringify!($field)), wire.$field)?),*
                    },)*
                    $($take)*
                })
            }
        }
    };
}

pub(super) use {enums, fields, messages, oneof};
