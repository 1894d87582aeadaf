//! Builds the address and the environment with which restic opens one repository.

use std::collections::BTreeMap;
use std::path::Path;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use skep_base::types::object::Sensitive;
use skep_base::types::workload::backup::repository::{Location, Part};
use skep_base::types::workload::backup::{Cause, Fault};

/// Returns the address of a part's repository, which lies one level below the user's address. restic's
/// `doc/030_preparing_a_new_repo.rst` describes the form of address for each backend.
pub fn address(location: &Location, part: &Part) -> Result<String, Fault> {
    let address = text(&location.address);
    let invalid = |why: &str| Err(Fault::new(Cause::Other, format!("the address {} {why}", location.shown)));
    // An address without a scheme is a local path.
    let (scheme, rest) = match address.split_once(':') {
        Some(scheme_and_rest) if !address.starts_with('/') => scheme_and_rest,
        _ => ("local", address.as_str()),
    };

    // Refuse the addresses that cannot work.
    match scheme {
        // A relative path cannot work, because restic's working directory changes with the volume.
        "local" if !rest.starts_with('/') => return invalid("is no absolute path"),
        "s3" if !names_bucket(rest) => return invalid("names no bucket"),
        // Such an address is refused here, because restic's own error would quote the password.
        "rest" if has_slash_in_password(rest) => return invalid("has a slash in its password; write it as %2F"),
        _ => {}
    }

    let missing_slash = if rest.ends_with('/') { "" } else { "/" };
    if scheme == "rest" {
        return Ok(format!("rest:{}{missing_slash}{part}/", with_login(rest, location)));
    }

    // Choose the text that goes between the user's address and the part's name.
    let separator = match scheme {
        // Add no slash after a trailing colon, because a slash there would make the path absolute.
        "sftp" | "rclone" | "b2" if rest.ends_with(':') => "",
        // The address names only a bucket. With these backends, a colon separates the bucket from the path.
        "b2" if !rest.contains(':') => ":",
        "azure" | "gs" | "swift" if !rest.contains(':') => ":/",
        "local" | "s3" | "sftp" | "rclone" | "b2" | "azure" | "gs" | "swift" => missing_slash,
        _ => return invalid("is of no kind that restic knows"),
    };
    Ok(format!("{address}{separator}{part}"))
}

/// Returns the directory that the address names, or `None` if the address is not a local path.
pub fn local_dir(location: &Location) -> Option<&Path> {
    let address = str::from_utf8(&location.address.0).ok()?;
    let path = Path::new(address.strip_prefix("local:").unwrap_or(address));
    if path.is_absolute() { Some(path) } else { None }
}

/// Returns restic's environment for a part's repository. `machine` has the node's default variables. The user's
/// variables in `location` override them.
pub fn environment(
    location: &Location,
    part: &Part,
    password: &Sensitive,
    machine: BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, Fault> {
    let mut variables = machine;
    variables.extend(location.environment.iter().map(|(name, value)| (name.clone(), text(value))));
    // Remove the variables that users must not set. skep chooses the repository and the password itself. `RESTIC_HOST`
    // makes restic filter snapshots by host, which would hide skep's snapshots (restic's changelog of 0.19.0, issue
    // 5440).
    let reserved = ["RESTIC_PASSWORD", "RESTIC_REPOSITORY", "RESTIC_HOST"];
    variables.retain(|name, _| !reserved.iter().any(|prefix| name.starts_with(prefix)));
    let own = [
        ("RESTIC_REPOSITORY", address(location, part)?),
        ("RESTIC_PASSWORD", text(password)),
        ("RESTIC_PROGRESS_FPS", "2".to_owned()),
    ];
    variables.extend(own.map(|(name, value)| (name.to_owned(), value)));
    Ok(variables)
}

/// Returns the variables of the Go runtime that keep restic within `memory_bytes`.
///
/// The heap gets two thirds of the memory. The last third is left for restic's pack files in the page cache. restic
/// gets one processor for each 128 MiB, because it keeps buffers for each processor (restic's
/// `doc/047_tuning_parameters.rst`, "CPU usage").
pub fn go_settings(memory_bytes: u64, processors: u64) -> [(&'static str, String); 3] {
    let processors_for_memory = memory_bytes / (128 << 20);
    let used_processors = processors.min(processors_for_memory).max(1);
    [
        ("GOMEMLIMIT", (memory_bytes / 3 * 2).to_string()),
        ("GOGC", "50".to_owned()),
        ("GOMAXPROCS", used_processors.to_string()),
    ]
}

/// Copies this process's environment variables for HTTP proxies and root certificates into `location`, unless the user
/// has set them there. They must travel with the order, because the shim's helper that runs restic does not inherit
/// them.
pub fn with_proxies(location: &mut Location) {
    for name in ["HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "SSL_CERT_FILE", "SSL_CERT_DIR"] {
        // Each variable may be written in upper or in lower case.
        let spellings = [name.to_owned(), name.to_lowercase()];
        let is_set_by_user = spellings
            .iter()
            .any(|spelling| location.environment.contains_key(spelling) || location.files.contains_key(spelling));
        if is_set_by_user {
            continue;
        }
        if let Some(value) = spellings.iter().find_map(|spelling| std::env::var(spelling).ok()) {
            location.environment.insert(name.to_owned(), Sensitive(value.into_bytes()));
        }
    }
}

/// Whether an S3 address has a path after its host. The first element of that path is the bucket.
fn names_bucket(address: &str) -> bool {
    let without_scheme = address.rsplit("//").next().unwrap_or(address);
    without_scheme.trim_end_matches('/').contains('/')
}

/// Whether a URL seems to have a password with an unescaped slash, as in `https://user:pass/word@host`.
fn has_slash_in_password(url: &str) -> bool {
    let Some((_scheme, after_scheme)) = url.split_once("://") else { return false };
    let Some((before_slash, after_slash)) = after_scheme.split_once('/') else { return false };
    // With an `@`, the login has ended before the slash. With a `[`, the colons belong to an IPv6 address.
    if before_slash.contains(['@', '[']) {
        return false;
    }
    // The text before the slash is either `host:port`, or `user:pass` with the first part of a password.
    let Some((_, after_colon)) = before_slash.rsplit_once(':') else { return false };
    let is_port = after_colon.parse::<u16>().is_ok();
    !is_port && after_slash.contains('@')
}

/// Inserts `RESTIC_REST_USERNAME` and `RESTIC_REST_PASSWORD` into the URL of a REST server. Before 0.16.1, restic reads
/// the login only from the URL (restic's changelog of 0.16.1, pull request 4480).
fn with_login(url: &str, location: &Location) -> String {
    let Some((scheme, after_scheme)) = url.split_once("://") else { return url.to_owned() };
    let has_login = after_scheme.contains('@');
    if has_login || !matches!(scheme, "http" | "https") {
        return url.to_owned();
    }

    let encoded_variable = |name: &str| {
        location.environment.get(name).map(|value| utf8_percent_encode(&text(value), NON_ALPHANUMERIC).to_string())
    };
    let Some(user) = encoded_variable("RESTIC_REST_USERNAME") else { return url.to_owned() };
    let password = encoded_variable("RESTIC_REST_PASSWORD").unwrap_or_default();
    format!("{scheme}://{user}:{password}@{after_scheme}")
}

/// Returns a secret value as text.
pub fn text(value: &Sensitive) -> String {
    String::from_utf8_lossy(&value.0).into_owned()
}
