//! Addresses as people type them: with or without a port, or as a URL.

use std::net::Ipv6Addr;

use super::exit::Failure;
use super::ui::Ui;

/// The port of a manager whose address names none.
pub const DEFAULT_PORT: u16 = 4242;

/// The value of `flag` as `HOST:PORT`. Without a `default_port` it must have a port. A URL loses its scheme, with a warning.
pub fn complete(flag: &str, text: &str, default_port: Option<u16>, ui: &Ui) -> Result<String, Failure> {
    let url = text.split_once("://").map(|(_, rest)| rest.trim_end_matches('/'));
    let address = with_port(flag, url.unwrap_or(text), default_port)?;
    if url.is_some() {
        ui.warn(&format!("{flag} takes HOST:PORT and not a URL: using {address}"));
    }
    Ok(address)
}

/// Like [`complete`], for text that is no URL.
pub fn with_port(flag: &str, bare: &str, default_port: Option<u16>) -> Result<String, Failure> {
    let address = match default_port {
        Some(port) if bare.parse::<Ipv6Addr>().is_ok() => format!("[{bare}]:{port}"),
        Some(port) if is_host(bare) => format!("{bare}:{port}"),
        _ => bare.to_owned(),
    };
    check(flag, &address)?;
    Ok(address)
}

/// Checks `HOST:PORT`.
pub fn check(flag: &str, address: &str) -> Result<(), Failure> {
    let port =
        address.rsplit_once(':').filter(|(host, _)| !host.is_empty()).and_then(|(_, port)| port.parse::<u16>().ok());
    let bare_v6 = address.parse::<Ipv6Addr>().is_ok();
    match port {
        Some(_) if !bare_v6 => Ok(()),
        _ => Err(Failure::usage(format!("{flag} {address} is not an address"))
            .with_hint("an address is HOST:PORT, such as 10.0.0.7:4242 or [fd00::7]:4242")),
    }
}

/// The `--advertise` of a command that has no `--listen`.
pub fn advertised(text: Option<&str>, ui: &Ui) -> Result<Option<String>, Failure> {
    text.map(|text| complete("--advertise", text, Some(DEFAULT_PORT), ui)).transpose()
}

/// The port of `HOST:PORT`.
pub fn port(address: &str) -> Option<u16> {
    address.rsplit_once(':')?.1.parse().ok()
}

/// A name or an IP address. A number alone was meant as a port.
fn is_host(text: &str) -> bool {
    match text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(ip) => ip.parse::<Ipv6Addr>().is_ok(),
        None => {
            text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
                && !text.bytes().all(|byte| byte.is_ascii_digit())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::ui::Form;

    #[test]
    fn an_address_gets_the_default_port_and_loses_a_scheme() {
        for (text, expected) in [
            ("m1.example:1", Some("m1.example:1")),
            ("10.0.0.7", Some("10.0.0.7:4242")),
            ("fd00::7", Some("[fd00::7]:4242")),
            ("[fd00::7]", Some("[fd00::7]:4242")),
            ("tcp://m1:2377", Some("m1:2377")),
            ("https://m1/", Some("m1:4242")),
            ("http://m1:1/path", None),
            ("4242", None),
            ("m1:", None),
            ("", None),
        ] {
            assert_eq!(
                complete("--join", text, Some(DEFAULT_PORT), &Ui::new(Form::Text)).ok().as_deref(),
                expected,
                "{text}"
            );
        }
        assert!(complete("--http", "10.0.0.7", None, &Ui::new(Form::Text)).is_err());
    }

    #[test]
    fn an_address_needs_host_and_port() {
        for good in ["10.0.0.7:4242", "m1.example:1", "[fd00::7]:4242", "0.0.0.0:0"] {
            assert!(check("--listen", good).is_ok(), "{good}");
        }
        for bad in ["10.0.0.7", ":4242", "fd00::7", "host:port", "host:70000", ""] {
            assert_eq!(check("--listen", bad).unwrap_err().exit as u8, 2, "{bad}");
        }
    }
}
