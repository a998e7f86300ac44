//! Recognizes the hosts of `mooseng up`, which are all one computer.

/// The address of all hosts.
pub const ADDRESS: &str = "127.0.0.1";
/// A host's name is this prefix and its number.
pub const NAME_PREFIX: &str = "local";
/// The name of the metalogger of `mooseng up`.
pub const METALOGGER: &str = "up";

/// Whether `mooseng up` has created this host. `cluster init` may use the same address.
pub fn is_own_host(name: &str, address: &str) -> bool {
    address == ADDRESS && name.strip_prefix(NAME_PREFIX).is_some_and(|number| number.parse::<u64>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_alone_does_not_identify_a_host_of_up() {
        assert_eq!(
            ["local1", "n1", "localhost"].map(|name| is_own_host(name, ADDRESS)),
            [true, false, false]
        );
        assert!(!is_own_host("local1", "10.0.0.1"));
    }
}
