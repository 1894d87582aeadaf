//! The address and the environment for one repository.

use std::collections::BTreeMap;
use std::path::Path;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::base::types::object::Sensitive;
use crate::base::types::workload::backup::repository::{Location, Part};
use crate::base::types::workload::backup::{Cause, Fault};

/// The repository one level below the user's address.
pub fn address(location: &Location, part: &Part) -> Result<String, Fault> {
    let address = text(&location.address);
    let invalid = |why: &str| Err(Fault::new(Cause::Other, format!("the address {} {why}", location.shown)));
    let (scheme, rest) = address.split_once(':').filter(|_| !address.starts_with('/')).unwrap_or(("local", &address));
    let slash = if rest.ends_with('/') { "" } else { "/" };
    let separator = match scheme {
        // restic's working directory changes with the volume.
        "local" if !rest.starts_with('/') => return invalid("is no absolute path"),
        "s3" if !rest.rsplit("//").next().is_some_and(|it| it.trim_end_matches('/').contains('/')) => {
            return invalid("names no bucket");
        }
        "local" | "s3" => slash,
        // restic's error would quote the password.
        "rest" if has_slash_in_password(rest) => return invalid("has a slash in its password; write it as %2F"),
        "rest" => return Ok(format!("rest:{}{slash}{part}/", with_login(rest, location))),
        // After a colon, a slash would make the path absolute.
        "sftp" | "rclone" | "b2" if rest.ends_with(':') => "",
        "b2" if !rest.contains(':') => ":",
        "azure" | "gs" | "swift" if !rest.contains(':') => ":/",
        "sftp" | "rclone" | "b2" | "azure" | "gs" | "swift" => slash,
        _ => return invalid("is of no kind that restic knows"),
    };
    Ok(format!("{address}{separator}{part}"))
}

/// The directory of a local address.
pub fn local_dir(location: &Location) -> Option<&Path> {
    let address = str::from_utf8(&location.address.0).ok()?;
    Some(Path::new(address.strip_prefix("local:").unwrap_or(address))).filter(|path| path.is_absolute())
}

/// `machine` has the defaults, which the user's variables replace.
pub fn environment(
    location: &Location,
    part: &Part,
    password: &Sensitive,
    machine: BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, Fault> {
    let mut variables = machine;
    variables.extend(location.environment.iter().map(|(name, value)| (name.clone(), text(value))));
    // With `RESTIC_HOST`, restic would list none of skep's snapshots.
    variables.retain(|name, _| {
        !["RESTIC_PASSWORD", "RESTIC_REPOSITORY", "RESTIC_HOST"].iter().any(|it| name.starts_with(it))
    });
    let own = [
        ("RESTIC_REPOSITORY", address(location, part)?),
        ("RESTIC_PASSWORD", text(password)),
        ("RESTIC_PROGRESS_FPS", "2".to_owned()),
    ];
    variables.extend(own.map(|(name, value)| (name.to_owned(), value)));
    Ok(variables)
}

/// What keeps Go's heap below a limit. The rest is for the packs in the page cache. Each processor has its own buffers.
pub fn go_settings(memory_bytes: u64, processors: u64) -> [(&'static str, String); 3] {
    [
        ("GOMEMLIMIT", (memory_bytes / 3 * 2).to_string()),
        ("GOGC", "50".to_owned()),
        ("GOMAXPROCS", (memory_bytes >> 27).clamp(1, processors.max(1)).to_string()),
    ]
}

/// Adds the proxies and the root certificates of this process, which a helper of the shim does not inherit.
pub fn with_proxies(location: &mut Location) {
    for name in ["HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "SSL_CERT_FILE", "SSL_CERT_DIR"] {
        let spellings = [name.to_owned(), name.to_lowercase()];
        let is_given = |name: &String| location.environment.contains_key(name) || location.files.contains_key(name);
        if !spellings.iter().any(is_given)
            && let Some(value) = spellings.iter().find_map(|name| std::env::var(name).ok())
        {
            location.environment.insert(name.to_owned(), Sensitive(value.into_bytes()));
        }
    }
}

fn has_slash_in_password(url: &str) -> bool {
    let Some((authority, path)) = url.split_once("://").and_then(|(_, rest)| rest.split_once('/')) else {
        return false;
    };
    let has_no_port = authority.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_err());
    has_no_port && path.contains('@') && !authority.contains(['@', '['])
}

/// restic before 0.16.1 reads the login of a REST server only from the address.
fn with_login(url: &str, location: &Location) -> String {
    let encoded = |name: &str| {
        location.environment.get(name).map(|value| utf8_percent_encode(&text(value), NON_ALPHANUMERIC).to_string())
    };
    match (url.split_once("://"), encoded("RESTIC_REST_USERNAME")) {
        (Some((scheme @ ("http" | "https"), rest)), Some(user)) if !rest.contains('@') => {
            format!("{scheme}://{user}:{}@{rest}", encoded("RESTIC_REST_PASSWORD").unwrap_or_default())
        }
        _ => url.to_owned(),
    }
}

pub fn text(value: &Sensitive) -> String {
    String::from_utf8_lossy(&value.0).into_owned()
}
