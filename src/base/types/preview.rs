//! A preview is a stack that a deployer has created through a pattern such as `shop-pr-*`.
//!
//! This file has the record of a preview, and the syntax of the patterns for stacks and for hosts.

use serde::{Deserialize, Serialize};

use super::record::Record;
use super::user;
use super::workload::https::route::syntax;

/// Describes the names that a pattern matches, for error messages.
pub const PATTERN_RULE: &str = "a pattern ends in one *, which stands for lower-case letters, digits and hyphens";

/// Records that a stack was created through a pattern. Each deployer who has exactly that pattern may change the stack.
///
/// The record names no user, so that a preview outlives the key and the user that have created it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Preview {
    pub stack: String,
    pub pattern: String,
}

impl Record for Preview {
    const KIND: &'static str = " skep.preview";

    fn key(&self) -> String {
        self.stack.clone()
    }
}

/// Returns whether the text is the beginning of a stack's name, followed by one star.
pub fn is_stack_pattern(text: &str) -> bool {
    text.strip_suffix('*').is_some_and(user::is_stack)
}

/// Returns whether a stack with this name may be created through `pattern`.
///
/// The star matches no underscore. The names of objects begin with `STACK_`, so the objects of a stack `shop-pr-db_x`
/// would have names that belong to `shop-pr-db`.
pub fn matches_stack(pattern: &str, stack: &str) -> bool {
    let Some(prefix) = pattern.strip_suffix('*') else { return false };
    stack.len() <= MAX_NAME_BYTES && stack.strip_prefix(prefix).is_some_and(fits_star)
}

/// Checks a grant of hosts, and returns it in the form that routes have. The grant is one host, or a pattern whose
/// first label ends in a star, such as `*.preview.example.com` or `pr-*.example.com`.
pub fn host_pattern(text: &str) -> Result<String, String> {
    let Some((prefix, domain)) = text.split_once("*.") else {
        if text.contains('*') {
            return Err(STAR_IN_HOST.to_owned());
        }
        return syntax::host(text);
    };
    if prefix.contains(['.', '*']) || domain.contains('*') {
        return Err(STAR_IN_HOST.to_owned());
    }
    // Check the pattern by one of the hosts that it matches.
    let example = syntax::host(&format!("{prefix}1.{domain}"))?;
    let domain = example.split_once('.').map_or("", |(_, domain)| domain);
    Ok(format!("{}*.{domain}", prefix.to_ascii_lowercase()))
}

/// Returns whether a grant of hosts covers the host of a route. No grant covers a wildcard.
pub fn matches_host(pattern: &str, host: &str) -> bool {
    let Some((prefix, suffix)) = pattern.split_once('*') else { return pattern == host };
    let middle = host.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(suffix));
    middle.is_some_and(fits_star)
}

fn fits_star(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-')
}

const STAR_IN_HOST: &str = "a star may only end the first label, as in *.preview.example.com or pr-*.example.com";
/// The longest name of a preview. The names of its services begin with it, and have at most so many bytes too.
const MAX_NAME_BYTES: usize = 63;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_star_of_a_stack_pattern_ends_it_and_matches_no_underscore() {
        for (text, is_pattern) in [("shop-pr-*", true), ("*", false), ("a*b", false), ("a**", false), ("a", false)] {
            assert_eq!(is_stack_pattern(text), is_pattern, "{text}");
        }
        assert!(matches_stack("shop-pr-*", "shop-pr-12") && matches_stack("shop-pr-*", "shop-pr-fix-login"));
        let too_long = format!("shop-pr-{}", "1".repeat(60));
        for stack in ["shop", "shop-pr-", "shop-pr-db_x", "shop-pr-DB", "Shop-pr-1", "shop-pr-*", &too_long] {
            assert!(!matches_stack("shop-pr-*", stack), "{stack}");
        }
    }

    #[test]
    fn a_grant_of_hosts_covers_one_label_and_never_a_wildcard() {
        assert_eq!(host_pattern("*.Preview.example.com.").as_deref(), Ok("*.preview.example.com"));
        assert_eq!(host_pattern("PR-*.example.com").as_deref(), Ok("pr-*.example.com"));
        for text in ["*", "*.", "a.*.example.com", "*.*.example.com", "*a.example.com", "https://*.example.com", ""] {
            assert!(host_pattern(text).is_err(), "{text}");
        }
        for (pattern, host, is_covered) in [
            ("*.example.com", "pr-1.example.com", true),
            ("*.example.com", "example.com", false),
            ("*.example.com", "a.b.example.com", false),
            ("*.example.com", "*.example.com", false),
            ("*.example.com", "a.notexample.com", false),
            ("pr-*.example.com", "pr-1.example.com", true),
            ("pr-*.example.com", "www.example.com", false),
            ("stage.example.com", "stage.example.com", true),
            ("stage.example.com", "a.stage.example.com", false),
        ] {
            assert_eq!(matches_host(pattern, host), is_covered, "{pattern} {host}");
        }
    }
}
