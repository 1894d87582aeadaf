//! The list and the secret that all founders of a swarm are started with.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use ring::hmac;

use super::StartError;
use skep_manager::roles::founding::MOST_FOUNDERS;

/// The boxes that form a swarm without a person. The secret is kept only as a key.
#[derive(Clone)]
pub struct Founders {
    addresses: Vec<String>,
    key: hmac::Key,
    /// How long a member must have been silent before an empty box at its address replaces it.
    pub(crate) replace_after: Duration,
}

impl Founders {
    /// `addresses` are `host:port`, in the same order on every box. White space around `secret` does not count.
    pub fn new(addresses: Vec<String>, secret: &[u8]) -> Result<Self, StartError> {
        let refused = |why: String, hint: &str| StartError::refused("cannot use these founders", why, hint);
        if !(1..=MOST_FOUNDERS).contains(&addresses.len()) {
            let why = format!("there are {}, and a swarm has 1 to {MOST_FOUNDERS}", addresses.len());
            return Err(refused(why, "name three or five; further machines join with a token"));
        }
        let mut seen = BTreeSet::new();
        for address in &addresses {
            let port = address.rsplit_once(':').and_then(|(host, port)| port.parse::<u16>().ok().zip(Some(host)));
            if !matches!(port, Some((1.., host)) if !["", "0.0.0.0", "[::]"].contains(&host)) {
                let why = format!("{address:?} is not the address of a box");
                return Err(refused(why, "an address is HOST:PORT, such as 10.0.0.7:4242"));
            }
            if !seen.insert(address) {
                return Err(refused(format!("{address} is listed twice"), "name each box once"));
            }
        }
        if most_random_bits(secret) < SECRET_BITS {
            let why = format!("the secret is too weak: it cannot have {SECRET_BITS} random bits");
            return Err(refused(why, "make one with `head -c 32 /dev/urandom | base64`, and copy it to every box"));
        }
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret.trim_ascii());
        Ok(Self { addresses, key, replace_after: REPLACE_AFTER })
    }

    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// Whether `other` is this list, apart from the case of host names and the spelling of IPv6 addresses.
    pub(crate) fn has_list(&self, other: &[String]) -> bool {
        let canonical = |address: &String| match address.parse::<SocketAddr>() {
            Ok(parsed) => parsed.to_string(),
            Err(_) => address.to_ascii_lowercase(),
        };
        self.addresses.iter().map(canonical).eq(other.iter().map(canonical))
    }

    pub(crate) const fn key(&self) -> &hmac::Key {
        &self.key
    }
}

impl std::fmt::Debug for Founders {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Founders").field("addresses", &self.addresses).finish_non_exhaustive()
    }
}

/// Estimates the entropy of a secret from its alphabet. That catches a short or repetitive secret. It proves no randomness:
/// a typed phrase of 22 letters in both cases passes.
fn most_random_bits(secret: &[u8]) -> usize {
    let is_text = secret.iter().all(|byte| byte.is_ascii_graphic() || byte.is_ascii_whitespace());
    let mut symbols = secret.to_vec();
    if is_text {
        symbols.retain(|byte| !byte.is_ascii_whitespace());
    }
    // A text that repeats itself is worth one repetition.
    let repeats_after =
        |period: &usize| symbols.len() >= 2 * period && symbols[*period..] == symbols[..symbols.len() - period];
    let length = (1..symbols.len()).find(repeats_after).unwrap_or(symbols.len());
    let has = |class: fn(&u8) -> bool| symbols.iter().any(class);
    let bits_of_symbol = if symbols.iter().collect::<BTreeSet<_>>().len() < FEWEST_SYMBOLS {
        1
    } else if !is_text {
        8
    } else if symbols.iter().all(|byte| byte.is_ascii_hexdigit() || *byte == b'-') {
        4
    } else if has(u8::is_ascii_uppercase) && has(u8::is_ascii_lowercase) {
        6
    } else if has(u8::is_ascii_digit) {
        5
    } else {
        // Letters of one case are words.
        2
    };
    length * bits_of_symbol
}

const SECRET_BITS: usize = 128;
/// Fewer than one in ten million random secrets of 32 hexadecimal digits has fewer different ones.
const FEWEST_SYMBOLS: usize = 8;
/// A member that only reboots is back by then.
const REPLACE_AFTER: Duration = Duration::from_secs(120);

#[cfg(test)]
mod tests {
    use super::*;

    fn check(addresses: &[&str], secret: &[u8]) -> String {
        let addresses = addresses.iter().map(|address| (*address).to_owned()).collect();
        Founders::new(addresses, secret).map_or_else(|error| error.why, |_| "ok".to_owned())
    }

    #[test]
    fn what_the_usual_tools_make_is_strong_and_what_people_type_is_not() {
        let strong: [&[u8]; 5] = [
            b"3f9a0c5e71b2d8463aa1907cde54f2b6\n",
            b" 3f 9a 0c 5e 71 b2 d8 46 3a a1 90 7c de 54 f2 b6\n",
            b"q3JxT0mYb7Zk1VwLp9RfAg==\r\n",
            b"0b6c1d9e-52f4-4a37-8c1e-7d90a3b5e2f8",
            b"\x9f\x01\xe2\x44\x7b\xc8\x10\xaa\x3d\xf0\x5e\x81\x27\xb9\x63\x0a",
        ];
        for secret in strong {
            assert_eq!(check(&["a:1"], secret), "ok", "{secret:?}");
        }
        let weak: [&[u8]; 7] = [
            b"",
            b"hunter2",
            b"3f9a0c5e71b2d8463aa1907cde54f2b",
            b"correct horse battery staple",
            b"Password12Password12Password12Password12",
            &[b'a'; 64],
            &[0; 32],
        ];
        for secret in weak {
            assert!(check(&["a:1"], secret).contains("too weak"), "{secret:?}");
        }
    }

    #[test]
    fn lists_agree_in_any_spelling_but_only_in_one_order() {
        let list = |addresses: [&str; 2]| addresses.map(str::to_owned).to_vec();
        let founders = Founders::new(list(["Box.lan:1", "[fd00::a]:2"]), b"q3JxT0mYb7Zk1VwLp9RfAg==").unwrap();
        assert!(founders.has_list(&list(["box.LAN:1", "[FD00:0:0::000a]:2"])));
        assert!(!founders.has_list(&list(["[fd00::a]:2", "Box.lan:1"])));
        assert!(!founders.has_list(&list(["Box.lan:1", "[fd00::a]:3"])));
    }

    #[test]
    fn a_list_names_each_box_once() {
        let secret = b"q3JxT0mYb7Zk1VwLp9RfAg==";
        assert_eq!(check(&["a:1", "[::1]:2"], secret), "ok");
        assert_eq!(check(&["a:1", "b:1", "a:1"], secret), "a:1 is listed twice");
        assert_eq!(check(&[], secret), "there are 0, and a swarm has 1 to 7");
        for address in ["a", "a:0", ":1", "0.0.0.0:4242", "a:port"] {
            assert!(check(&[address], secret).contains("is not the address of a box"), "{address}");
        }
    }
}
