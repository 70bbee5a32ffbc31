//! Encodes and parses the one-time token with which a node joins the cluster.
//!
//! A token is `tbj1.`, followed by unpadded base64url of these little-endian fields, with their lengths in bytes:
//! cluster id (16), token id (8), token secret (16), SHA-256 of the authority's certificate (32), length and name of
//! the issuer (1 + n), number of addresses (1), each as family (4 or 6), address, port; then crc32c of all that (4).
//!
//! The *issuer*, the node that holds the cluster's certificate authority, prints the token, and the operator passes it
//! to `twinadm join` on the new node. It tells that node where the issuer is and which authority to trust, and proves
//! its right to join.

use core::fmt;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use thiserror::Error;

use super::message::{Fields, put_name};

const PREFIX: &str = "tbj1.";

/// Longest text that is parsed. With the longest name and [`ADDRESSES_MAX`] IPv6 addresses a token has about 520
/// characters.
pub const TOKEN_LEN_MAX: usize = 640;
/// Most addresses in a token; a node has one or two.
pub const ADDRESSES_MAX: usize = 8;
/// Longest name of a node that can issue or join.
pub const NAME_LEN_MAX: usize = 128;
/// Bytes of the secret in a token. Its 128 bits cannot be guessed in the 15 minutes for which a token is valid.
pub(crate) const TOKEN_SECRET_LEN: usize = 16;

/// The content of a token.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    /// Random id of the cluster's keys.
    pub cluster: u128,
    /// Random id, by which the issuer finds the token.
    pub id: u64,
    /// The secret that only the holder of the token knows.
    pub secret: [u8; TOKEN_SECRET_LEN],
    /// SHA-256 of the authority's certificate.
    pub authority: [u8; 32],
    /// Name of the node that issued it.
    pub issuer: String,
    /// Addresses at which the issuer listens.
    pub addresses: Vec<SocketAddr>,
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token")
            .field("issuer", &self.issuer)
            .finish_non_exhaustive()
    }
}

/// Why a text is no token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum TokenError {
    /// It does not begin like a token.
    #[error("it does not begin with {PREFIX}")]
    Foreign,
    /// It has a character that no token has, or too many characters.
    #[error("it was not copied completely, or other text was copied with it")]
    Characters,
    /// The checksum does not match.
    #[error("its checksum does not match: a character is wrong or missing")]
    Checksum,
    /// The checksum matches, but the content is not understood.
    #[error("it was made by another version")]
    Content,
}

impl Token {
    /// The token as text.
    ///
    /// # Panics
    /// If the name or the number of addresses exceeds its limit, which the caller has to check.
    pub fn encode(&self) -> String {
        assert!(self.addresses.len() <= ADDRESSES_MAX);
        let mut bytes = self.cluster.to_le_bytes().to_vec();
        bytes.extend_from_slice(&self.id.to_le_bytes());
        bytes.extend_from_slice(&self.secret);
        bytes.extend_from_slice(&self.authority);
        put_name(&mut bytes, &self.issuer);
        bytes.push(u8::try_from(self.addresses.len()).expect("the bound fits a byte"));
        for address in &self.addresses {
            match address.ip() {
                IpAddr::V4(ip) => {
                    bytes.push(4);
                    bytes.extend_from_slice(&ip.octets());
                }
                IpAddr::V6(ip) => {
                    bytes.push(6);
                    bytes.extend_from_slice(&ip.octets());
                }
            }
            bytes.extend_from_slice(&address.port().to_le_bytes());
        }
        let crc = crc32c::crc32c(&bytes);
        bytes.extend_from_slice(&crc.to_le_bytes());
        PREFIX.to_owned() + &BASE64.encode(bytes)
    }

    /// Parses a token. White space around it does not matter.
    ///
    /// # Errors
    /// If the text is no token.
    pub fn parse(text: &str) -> Result<Self, TokenError> {
        let text = text.trim();
        if text.len() > TOKEN_LEN_MAX {
            return Err(TokenError::Characters);
        }
        let rest = text.strip_prefix(PREFIX).ok_or(TokenError::Foreign)?;
        let bytes = BASE64.decode(rest).map_err(|_| TokenError::Characters)?;
        let (content, crc) = bytes.split_last_chunk().ok_or(TokenError::Characters)?;
        if crc32c::crc32c(content).to_le_bytes() != *crc {
            return Err(TokenError::Checksum);
        }
        parse_content(content).ok_or(TokenError::Content)
    }
}

/// Parses the bytes of a token after their checksum was verified and removed.
fn parse_content(bytes: &[u8]) -> Option<Token> {
    let mut fields = Fields::new(bytes);
    let cluster = u128::from_le_bytes(fields.array()?);
    let id = u64::from_le_bytes(fields.array()?);
    let secret = fields.array()?;
    let authority = fields.array()?;
    let issuer = fields.name()?;
    let [count] = fields.array()?;
    if usize::from(count) > ADDRESSES_MAX {
        return None;
    }
    let addresses = (0..count)
        .map(|_| address(&mut fields))
        .collect::<Option<_>>()?;
    fields.end()?;
    Some(Token {
        cluster,
        id,
        secret,
        authority,
        issuer,
        addresses,
    })
}

fn address(fields: &mut Fields<'_>) -> Option<SocketAddr> {
    let [family] = fields.array()?;
    let ip = match family {
        4 => IpAddr::V4(Ipv4Addr::from(fields.array::<4>()?)),
        6 => IpAddr::V6(Ipv6Addr::from(fields.array::<16>()?)),
        _ => return None,
    };
    Some(SocketAddr::new(ip, u16::from_le_bytes(fields.array()?)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn token() -> Token {
        Token {
            cluster: 0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10,
            id: 77,
            secret: [9; TOKEN_SECRET_LEN],
            authority: [5; 32],
            issuer: "kvm-a".to_owned(),
            addresses: vec![
                "10.9.0.1:7790".parse().unwrap(),
                "[fd00::1]:7790".parse().unwrap(),
            ],
        }
    }

    #[test]
    fn a_token_survives_the_way_and_its_debug_form_says_nothing() {
        let text = token().encode();
        assert_eq!(Token::parse(&text), Ok(token()));
        assert_eq!(Token::parse(&format!("  {text}\n")), Ok(token()));
        assert_eq!(format!("{:?}", token()), "Token { issuer: \"kvm-a\", .. }");
        let longest = Token {
            issuer: "n".repeat(NAME_LEN_MAX),
            addresses: vec!["[fd00::1]:7790".parse().unwrap(); ADDRESSES_MAX],
            ..token()
        };
        assert!(longest.encode().len() <= TOKEN_LEN_MAX);
        assert_eq!(Token::parse(&longest.encode()), Ok(longest));
    }

    #[test]
    fn no_changed_or_missing_character_passes() {
        let text = token().encode();
        for at in 0..text.len() {
            assert!(Token::parse(&text[..at]).is_err(), "cut at {at}");
            for other in ['A', 'x', '_', '+', ' '] {
                let changed = format!("{}{other}{}", &text[..at], &text[at + 1..]);
                if changed != text {
                    assert!(Token::parse(&changed).is_err(), "{changed}");
                }
            }
        }
        assert_eq!(Token::parse("hello"), Err(TokenError::Foreign));
        let twice = format!("{text}{text}");
        assert_eq!(Token::parse(&twice), Err(TokenError::Characters));
    }

    proptest! {
        #[test]
        fn each_text_of_bytes_is_read_back_and_is_the_only_one(bytes: Vec<u8>) {
            prop_assert_eq!(BASE64.decode(BASE64.encode(&bytes)), Ok(bytes));
        }

        #[test]
        fn what_is_read_is_written_the_same(text in "[A-Za-z0-9_-]{0,24}") {
            if let Ok(bytes) = BASE64.decode(&text) {
                prop_assert_eq!(BASE64.encode(bytes), text);
            }
        }
    }
}
