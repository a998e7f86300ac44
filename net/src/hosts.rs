//! The caller's side of joining a cluster: tokens, the calls that use them, and the renewal of certificates. Where
//! the results are stored is up to the caller.

mod joining;
mod leader;
mod renewal;
mod token;

pub use joining::{Enrolment, add_disk, join, redeem};
pub use leader::{LeaderError, LeaderRoute};
pub use renewal::{CredentialStore, is_due, keep_renewed, renew};
pub use token::{Token, TokenSecret, command_with_token};

use mooseng_core::random::Rng;

/// Draws a secret, a nonce or a key.
pub fn random_bytes<const N: usize>(rng: &mut impl Rng) -> [u8; N] {
    std::array::from_fn(|_| rng.word() as u8)
}

pub fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Parses exactly `N` bytes.
pub fn from_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let digits: Vec<u32> = text.chars().map(|digit| digit.to_digit(16)).collect::<Option<_>>()?;
    (digits.len() == 2 * N)
        .then(|| std::array::from_fn(|at| (digits[2 * at] << 4 | digits[2 * at + 1]) as u8))
}
