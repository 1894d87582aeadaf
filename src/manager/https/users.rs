//! Reads the users of a route from a secret that holds an htpasswd file. No message quotes the secret's content.

use skep_base::types::object::{Secret, Sensitive};
use skep_base::types::workload::https::route::BasicUser;
use skep_base::types::{Code, Kind, Object, Status};
use skep_consensus::store::State;

/// The most users that all routes of one service may have together.
pub const MAX_USERS: usize = 1000;

/// Returns the secret with this name, unless it is one of the swarm's internal secrets.
pub fn secret<'a>(state: &'a State, name: &str) -> Option<&'a Secret> {
    let id = state.by_name(Kind::Secret, name)?.object.id();
    match &state.get(Kind::Secret, id)?.object {
        Object::Secret(secret) if !secret.internal => Some(secret),
        _ => None,
    }
}

/// Whether a user in the secret has a bcrypt hash. That is costly, because HAProxy computes it for each request.
pub fn has_costly_hash(state: &State, name: &str) -> bool {
    let Some(secret) = secret(state, name) else { return false };
    let Ok(users) = parse(&secret.spec.data.0) else { return false };
    // Every bcrypt hash begins with `$2`.
    users.iter().any(|user| user.hash.0.starts_with(b"$2"))
}

/// Parses an htpasswd file. An error's message is the end of a sentence about the secret, such as "has no user".
pub fn parse(data: &[u8]) -> Result<Vec<BasicUser>, Status> {
    let refusal = |why: String| Status::new(Code::InvalidArgument, why).with_hint(HINT);
    // A zero byte indicates binary data or UTF-16.
    if data.contains(&0) {
        return Err(refusal("is not text in UTF-8".to_owned()));
    }
    // Invalid UTF-8 is tolerated, because a comment may be in any encoding.
    let text = String::from_utf8_lossy(data).replace("\r\n", "\n");
    let mut users = Vec::<BasicUser>::new();
    for (line, number) in text.split(['\n', '\r']).zip(1..) {
        // Some editors write a byte order mark.
        let line = line.trim_start_matches('\u{feff}').trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let user = user(line).map_err(|why| refusal(format!("has in line {number} {why}")))?;
        if users.iter().any(|other| other.name == user.name) {
            return Err(refusal(format!("has in line {number} a user for the second time")).with_hint("remove one"));
        }
        if users.len() == MAX_USERS {
            return Err(refusal(format!("has more than {MAX_USERS} users")).with_hint("let the service check them"));
        }
        users.push(user);
    }
    if users.is_empty() { Err(refusal("has no user".to_owned())) } else { Ok(users) }
}

/// Parses a line `NAME:HASH`. As in nginx, a third field is a comment.
fn user(line: &str) -> Result<BasicUser, &'static str> {
    let mut fields = line.split(':').map(str::trim);
    let (Some(name), Some(hash)) = (fields.next(), fields.next()) else { return Err("no NAME:HASH") };
    let is_allowed = |character: char| character.is_ascii_alphanumeric() || "._@+-".contains(character);
    if !(1..=64).contains(&name.len()) || !name.chars().all(is_allowed) {
        return Err("a name that is not 1 to 64 letters, digits and characters of ._@+-");
    }
    check_hash(hash)?;
    Ok(BasicUser { name: name.to_owned(), hash: Sensitive(hash.as_bytes().to_vec()) })
}

/// Accepts a well-formed hash of SHA-crypt or bcrypt. Its cost is limited, because HAProxy computes hashes on the
/// threads that serve all routes.
fn check_hash(hash: &str) -> Result<(), &'static str> {
    // A hash begins with `$SCHEME$`, so its first part is empty and its second part names the scheme.
    let parts: Vec<_> = hash.split('$').collect();
    match parts[..] {
        // These are SHA-256 and SHA-512, whose digests have 43 and 86 characters, and bcrypt.
        ["", "5", ref options @ .., salt, digest] => check_sha_crypt(options, salt, digest, 43),
        ["", "6", ref options @ .., salt, digest] => check_sha_crypt(options, salt, digest, 86),
        ["", "2a" | "2b" | "2y", cost, digest] => check_bcrypt(cost, digest),
        // All other forms are refused. The arms differ only in their explanation.
        ["", "5" | "6" | "2a" | "2b" | "2y", ..] if !hash.contains("$$") => Err(MALFORMED),
        ["", "", ..] => Err("a hash with each $ doubled, which only a Compose file needs"),
        ["", "apr1" | "1", ..] => Err("a hash of MD5, the default of htpasswd, which is not supported"),
        _ if hash.starts_with("{SHA}") => Err("a hash of SHA-1, which is not supported"),
        _ => Err("a password in the clear, or a hash that is not supported"),
    }
}

/// Checks the parts of `$5$[rounds=N$]SALT$DIGEST`, or of the same with `$6$`.
fn check_sha_crypt(options: &[&str], salt: &str, digest: &str, digest_length: usize) -> Result<(), &'static str> {
    let rounds: u32 = match options {
        [] => 0,
        [option] => {
            let number = option.strip_prefix("rounds=").ok_or(MALFORMED)?;
            // `parse` alone would accept a leading plus sign.
            if !is_crypt_text(number) {
                return Err(MALFORMED);
            }
            number.parse().map_err(|_| MALFORMED)?
        }
        _ => return Err(MALFORMED),
    };
    let is_valid_salt = salt.len() <= 16 && is_crypt_text(salt);
    let is_valid_digest = digest.len() == digest_length && is_crypt_text(digest);
    if !is_valid_salt || !is_valid_digest {
        return Err(MALFORMED);
    }
    if rounds > MAX_SHA_ROUNDS { Err(TOO_SLOW) } else { Ok(()) }
}

/// Checks the parts of `$2y$COST$DIGEST`.
fn check_bcrypt(cost: &str, digest: &str) -> Result<(), &'static str> {
    if cost.len() != 2 || !is_crypt_text(cost) || digest.len() != 53 || !is_crypt_text(digest) {
        return Err(MALFORMED);
    }
    let cost: u32 = cost.parse().map_err(|_| MALFORMED)?;
    if cost > MAX_BCRYPT_COST { Err(BCRYPT_TOO_SLOW) } else { Ok(()) }
}

/// Whether the text has only the characters of crypt(3)'s base 64.
fn is_crypt_text(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"./".contains(&byte))
}

const MALFORMED: &str = "a hash that is cut short or malformed";
const TOO_SLOW: &str = "a hash that is too slow to compute for each request";
/// Caddy's default cost of 14 takes a second, for a wrong password too. One client could stall all routes with it.
const BCRYPT_TOO_SLOW: &str = "a bcrypt hash with a cost above 12, which is too slow to compute for each request \
    (Caddy's default is 14, so use `caddy hash-password --bcrypt-cost 10`)";
const HINT: &str = "make each line with `echo \"NAME:$(openssl passwd -6)\"`";
const MAX_SHA_ROUNDS: u32 = 100_000;
/// The highest cost of bcrypt. Cost 10 takes about 60 ms, and each further step doubles that.
const MAX_BCRYPT_COST: u32 = 12;

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> Result<Vec<String>, String> {
        let text = text.replace("SIX", &format!("$6$salt${}", "a".repeat(86))).replace("B53", &"b".repeat(53));
        parse(text.as_bytes()).map(|users| users.into_iter().map(|it| it.name).collect()).map_err(|it| it.message)
    }

    #[test]
    fn a_file_is_read_as_editors_save_it() {
        let five = format!("ann:$5$rounds=9000$s${}\nbob:SIX", "c".repeat(43));
        for text in [
            "ann:SIX\nbob:$2y$05$B53\n\n",
            "\u{feff}ann:SIX\r\nbob:SIX\r\n",
            "# J\u{fc}rgen's team\rann:SIX:a comment\r  bob: SIX \t",
            &five,
        ] {
            assert_eq!(names(text), Ok(vec!["ann".to_owned(), "bob".to_owned()]), "{text:?}");
        }
    }

    #[test]
    fn a_line_that_would_never_match_is_refused_without_being_quoted() {
        for (text, why) in [
            ("\r\nann:$apr1$hunter2$x", "line 2 a hash of MD5"),
            ("ann:{SHA}hunter2=", "SHA-1"),
            ("ann:hunter2", "in the clear"),
            ("ann:$$2y$$05$$B53", "doubled"),
            ("ann:$6$hunter2", "cut short"),
            ("ann:$6$salt$hunter2", "cut short"),
            ("ann:$2y$14$B53", "too slow"),
            ("SIX", "no NAME:HASH"),
            ("an n:SIX", "a name"),
            ("ann:SIX\nann:SIX", "second time"),
            ("# nobody", "no user"),
            ("a\0n\0n\0", "UTF-8"),
        ] {
            assert!(names(text).is_err_and(|it| it.contains(why) && !it.contains("hunter2")), "{:?}", names(text));
        }
    }
}
