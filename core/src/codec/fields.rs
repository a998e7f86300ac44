//! The macro that derives an encoding from a list of fields.

/// Implements [`Field`](crate::codec::Field) for a struct as its fields in order, or for an enum as a tag and the
/// variant's fields.
///
/// ```
/// # use mooseng_core::fields;
/// struct Host { name: String, disks: u8, zone: String }
/// struct DiskKey { host: u64, disk: u8 }
/// enum Order { Stop, Move { target: u64, is_urgent: bool }, Pause }
///
/// fields!(struct Host { name, disks } later { 1 => zone since 2 } where |host| host.disks > 0);
/// fields!(closed struct DiskKey { host, disk });
/// fields!(enum Order {
///     1 => Stop,
///     2 => Move { target } later { 1 => is_urgent since 2 },
///     3 => Pause since 2,
/// });
/// ```
///
/// - Fields in braces end with a list of `later` ones, in the order of their tags. A later field is left out while it
///   has its default, so an older build writes the same bytes.
/// - A `closed` type has no such list, and never grows.
/// - `since` names the format level that a field or a variant needs.
/// - The decoder refuses a value that fails the condition after `where`.
/// - `field as Codec` takes the functions `write` and `read` from another type.
#[macro_export]
macro_rules! fields {
    (struct $($rest:tt)*) => { $crate::fields!(@struct true, $($rest)*); };
    (closed struct $name:ty { $($field:tt),* } $(where $check:expr)?) => {
        $crate::fields!(@struct false, $name { $($field),* } $(where $check)?);
    };
    (enum $($rest:tt)*) => { $crate::fields!(@enum true, $($rest)*); };
    (closed enum $name:ty { $($tag:literal => $variant:ident $(($inner:ident))? $({ $($field:ident),* })?,)* }) => {
        $crate::fields!(@enum false, $name { $($tag => $variant $(($inner))? $({ $($field),* })?,)* });
    };
    (
        @struct $is_open:literal, $name:ty { $($field:tt),* }
        $(later { $($tag:literal => $later:tt since $level:literal),* $(,)? })?
        $(where $check:expr)?
    ) => {
        impl $crate::codec::Field for $name {
            fn write<S: $crate::codec::Sink>(&self, sink: &mut S) {
                $($crate::codec::Field::write(&self.$field, sink);)*
                $($(sink.later($tag, $crate::level::Level::numbered($level), &self.$later);)*)?
                if $is_open {
                    sink.end();
                }
            }

            fn read(reader: &mut $crate::codec::Reader<'_>) -> Result<Self, &'static str> {
                let value = Self {
                    $($field: $crate::codec::Field::read(reader)?,)*
                    $($($later: reader.later($tag, $crate::level::Level::numbered($level))?,)*)?
                };
                if $is_open {
                    reader.end()?;
                }
                $crate::fields!(@checked value, $name $(, $check)?)
            }
        }
    };
    (
        @enum $is_open:literal, $name:ty {$(
            $tag:literal => $variant:ident $(($inner:ident))? $(
                { $($field:ident $(as $codec:ty)?),* }
                $(later { $($later_tag:literal => $later:ident since $level:literal),* $(,)? })?
            )?
            $(since $since:literal)?,
        )*}
        $(where $check:expr)?
    ) => {
        impl $crate::codec::Field for $name {
            fn write<S: $crate::codec::Sink>(&self, sink: &mut S) {
                match self {
                    $(Self::$variant $(($inner))? $({ $($field,)* $($($later,)*)? })? => {
                        sink.u8($tag);
                        $(sink.needs($crate::level::Level::numbered($since));)?
                        $($crate::codec::Field::write($inner, sink);)?
                        $(
                            $($crate::fields!(@write $field, sink $(, $codec)?);)*
                            $($(sink.later($later_tag, $crate::level::Level::numbered($level), $later);)*)?
                            if $is_open {
                                sink.end();
                            }
                        )?
                    })*
                }
            }

            fn read(reader: &mut $crate::codec::Reader<'_>) -> Result<Self, &'static str> {
                let value = match reader.u8(stringify!($name))? {
                    $($tag => {
                        $(reader.permit($crate::level::Level::numbered($since))?;)?
                        $(let $inner = $crate::codec::Field::read(reader)?;)?
                        $(
                            $(let $field = $crate::fields!(@read reader $(, $codec)?)?;)*
                            $($(let $later = reader.later($later_tag, $crate::level::Level::numbered($level))?;)*)?
                            if $is_open {
                                reader.end()?;
                            }
                        )?
                        Self::$variant $(($inner))? $({ $($field,)* $($($later,)*)? })?
                    })*
                    _ => return Err(stringify!($name)),
                };
                $crate::fields!(@checked value, $name $(, $check)?)
            }
        }
    };
    (@write $value:ident, $sink:ident) => { $crate::codec::Field::write($value, $sink) };
    (@write $value:ident, $sink:ident, $codec:ty) => { <$codec>::write($value, $sink) };
    (@read $reader:ident) => { $crate::codec::Field::read($reader) };
    (@read $reader:ident, $codec:ty) => { <$codec>::read($reader) };
    (@checked $value:ident, $name:ty) => { Ok($value) };
    (@checked $value:ident, $name:ty, $check:expr) => {{
        let is_valid: fn(&$name) -> bool = $check;
        if is_valid(&$value) { Ok($value) } else { Err(stringify!($name)) }
    }};
}

#[cfg(test)]
mod tests {
    use crate::codec::{Field, NEWER, Reader, level_of};
    use crate::level::Level;

    #[derive(PartialEq, Debug)]
    struct OldHost {
        disks: u8,
    }

    #[derive(PartialEq, Debug)]
    struct NewHost {
        disks: u8,
        zone: u16,
    }

    #[derive(PartialEq, Debug)]
    enum Order {
        Add { hosts: Vec<NewHost>, is_urgent: bool },
        Pause,
    }

    fields!(struct OldHost { disks } where |host| host.disks > 0);
    fields!(struct NewHost { disks } later { 1 => zone since 200 });
    fields!(enum Order {
        1 => Add { hosts } later { 1 => is_urgent since 200 },
        2 => Pause since 200,
    });

    #[test]
    fn a_later_field_at_its_default_leaves_no_trace() {
        let bytes = NewHost { disks: 7, zone: 0 }.to_bytes();
        assert_eq!(bytes, OldHost { disks: 7 }.to_bytes());
        assert_eq!(NewHost::from_bytes(&bytes), Ok(NewHost { disks: 7, zone: 0 }));
    }

    #[test]
    fn an_unknown_field_stops_a_replica_but_not_the_reader_of_a_report() {
        let bytes = vec![NewHost { disks: 7, zone: 9 }, NewHost { disks: 8, zone: 0 }].to_bytes();
        assert_eq!(bytes[..], [2, 0, 0, 0, 7, 1, 2, 0, 0, 0, 9, 0, 0, 8, 0]);
        assert_eq!(Vec::<OldHost>::from_bytes(&bytes), Err(NEWER));
        assert_eq!(Vec::from_report(&bytes), Ok(vec![OldHost { disks: 7 }, OldHost { disks: 8 }]));
    }

    #[test]
    fn the_level_of_a_value_follows_from_its_fields() {
        let add = |zone, is_urgent| Order::Add { hosts: vec![NewHost { disks: 1, zone }], is_urgent };
        assert_eq!(level_of(&add(0, false)), Level::OLDEST);
        for order in [add(3, false), add(0, true), Order::Pause] {
            let bytes = order.to_bytes();
            assert_eq!(level_of(&order), Level::TEST);
            assert_eq!(Reader::up_to(Level::OLDEST, &bytes).whole::<Order>(), Err(NEWER));
            assert_eq!(Order::from_bytes(&bytes), Ok(order));
        }
    }

    #[test]
    fn a_value_that_fails_its_condition_is_refused() {
        assert_eq!(OldHost::from_bytes(&[0, 0]), Err("OldHost"));
    }
}
