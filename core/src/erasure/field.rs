//! GF(256) arithmetic with the usual Reed-Solomon polynomial, x^8 + x^4 + x^3 + x^2 + 1. Used only for
//! matrices; bulk data goes through [`super::kernel`].

/// x^8 modulo the polynomial.
pub(super) const REDUCTION: u8 = 0x1d;

pub(super) const fn double(value: u8) -> u8 {
    (value << 1) ^ (if value & 0x80 == 0 { 0 } else { REDUCTION })
}

/// The powers of 2, which are all nonzero values. They repeat after 255.
static POWERS: [u8; 512] = {
    let mut powers = [1; 512];
    let mut exponent = 1;
    while exponent < powers.len() {
        powers[exponent] = double(powers[exponent - 1]);
        exponent += 1;
    }
    powers
};

static LOGARITHMS: [u8; 256] = {
    let mut logarithms = [0; 256];
    let mut exponent = 0;
    while exponent < 255 {
        logarithms[POWERS[exponent] as usize] = exponent as u8;
        exponent += 1;
    }
    logarithms
};

fn logarithm(value: u8) -> usize {
    LOGARITHMS[usize::from(value)].into()
}

pub(super) fn multiply(left: u8, right: u8) -> u8 {
    if left == 0 || right == 0 { 0 } else { POWERS[logarithm(left) + logarithm(right)] }
}

/// `value^exponent`, with 0^0 = 1.
pub(super) fn power(value: u8, exponent: usize) -> u8 {
    if value == 0 { u8::from(exponent == 0) } else { POWERS[logarithm(value) * exponent % 255] }
}

/// The multiplicative inverse, `value^254`, since `value^255 = 1` for nonzero values. Returns 0 for 0.
pub(super) fn inverse(value: u8) -> u8 {
    power(value, 254)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everything_but_zero_has_an_inverse() {
        assert!((1..=255).all(|value| multiply(value, inverse(value)) == 1));
    }

    #[test]
    fn multiplication_is_commutative_and_distributive() {
        for left in 0..=255 {
            for right in (0..=255).step_by(3) {
                assert_eq!(multiply(left, right), multiply(right, left));
                let sum = multiply(left, 0x53) ^ multiply(right, 0x53);
                assert_eq!(multiply(left ^ right, 0x53), sum);
            }
        }
        assert_eq!((multiply(2, 0x80), power(2, 8)), (REDUCTION, REDUCTION));
    }
}
