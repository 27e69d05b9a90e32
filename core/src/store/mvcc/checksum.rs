//! Computes the CRC-32C of the concatenation of two byte strings from their individual checksums.
//!
//! A CRC is a polynomial over GF(2), reduced modulo the generator polynomial. Appending one byte
//! multiplies the CRC by x^8. A precomputed table of repeated squares of x^8 makes the cost
//! logarithmic in the number of appended bytes.

/// The CRC-32C generator polynomial in reflected form: the highest bit is the coefficient of x^0.
const POLYNOMIAL: u32 = 0x82f6_3b78;
/// The polynomial 1 (x^0) in reflected form.
const ONE: u32 = 1 << 31;

/// `SHIFTS[n]` is x^(8 * 2^n), the factor by which appending 2^n bytes multiplies a CRC.
const SHIFTS: [u32; usize::BITS as usize] = {
    let mut shifts = [ONE >> 8; usize::BITS as usize];
    let mut n = 1;
    while n < shifts.len() {
        shifts[n] = multiply(shifts[n - 1], shifts[n - 1]);
        n += 1;
    }
    shifts
};

/// Returns the CRC-32C of two concatenated parts, given their CRCs and the second part's length.
pub(super) fn combine(first: u32, second: u32, second_len: usize) -> u32 {
    let mut shifted = first;
    let mut rest = second_len;
    while rest > 0 {
        shifted = multiply(shifted, SHIFTS[rest.trailing_zeros() as usize]);
        rest &= rest - 1;
    }
    shifted ^ second
}

const fn multiply(left: u32, right: u32) -> u32 {
    let (mut sum, mut shifted, mut bit) = (0, right, ONE);
    while bit > 0 {
        if left & bit != 0 {
            sum ^= shifted;
        }
        shifted = if shifted & 1 == 1 {
            shifted >> 1 ^ POLYNOMIAL
        } else {
            shifted >> 1
        };
        bit >>= 1;
    }
    sum
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn combined_checksum_equals_checksum_of_concatenation(
            first in proptest::collection::vec(any::<u8>(), 0..300),
            second in proptest::collection::vec(any::<u8>(), 0..3000),
        ) {
            let whole = [&first[..], &second].concat();
            let joined = combine(crc32c::crc32c(&first), crc32c::crc32c(&second), second.len());
            prop_assert_eq!(joined, crc32c::crc32c(&whole));
        }
    }
}
