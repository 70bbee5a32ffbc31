//! How the inputs of a corpus are packed into one file: one after the other, each behind its length (two bytes,
//! big-endian). `cargo xtask run fuzz` unpacks them for libFuzzer.

/// The inputs in `packed`.
///
/// # Panics
/// If the last one is cut off.
pub fn inputs(mut packed: &[u8]) -> Vec<&[u8]> {
    let mut inputs = Vec::new();
    while let Some((len, rest)) = packed.split_first_chunk::<2>() {
        let (input, rest) = rest.split_at(u16::from_be_bytes(*len).into());
        inputs.push(input);
        packed = rest;
    }
    inputs
}
