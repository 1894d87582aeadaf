//! Waits until the managers have sealed their keys with the swarm's unlock key.
//!
//! A manager seals its key file only after it has applied the setting. Until then, whoever has its disk can read the store.

use std::time::Duration;

use skep_base::pki::UnlockKey;
use skep_base::sys::time::monotonic;
use skep_base::types::api::{Answer, Filter, QueryKind};
use skep_base::types::{Code, Kind, Object, Role, Status};
use skep_transport::client::{Client, ClientError};

/// Returns once every manager reports that the present unlock key seals its key file. After `timeout`, the error names the
/// managers that do not.
pub fn wait(client: &mut Client, timeout: Duration) -> Result<(), ClientError> {
    let deadline = monotonic() + timeout;
    loop {
        let names = unsealed_managers(client, timeout)?;
        if names.is_empty() {
            return Ok(());
        }
        if monotonic() >= deadline {
            let why = format!("the unlock key does not protect the disk of {} yet", names.join(", "));
            let hint = "the setting stays on, and a manager seals its keys as soon as it runs and reaches the others; \
                        `skep cluster update --autolock` waits again; a manager older than 0.9.0 never reports its keys";
            return Err(ClientError::Refused(Status::new(Code::DeadlineExceeded, why).with_hint(hint)));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Returns the names of the managers that report another unlock key than the swarm has.
fn unsealed_managers(client: &mut Client, timeout: Duration) -> Result<Vec<String>, ClientError> {
    // The key is read each time, because somebody else may rotate it meanwhile.
    let wanted = match client.query(QueryKind::UnlockKey, false, timeout)? {
        Answer::UnlockKey { key: Some(key), .. } => UnlockKey::from_bytes(&key.0),
        _ => None,
    };
    let Some(wanted) = wanted else {
        return Err(ClientError::Refused(Status::new(Code::Aborted, "autolock was turned off meanwhile")));
    };
    let mut names = Vec::new();
    for object in client.list(Kind::Node, &Filter::default(), false, timeout)? {
        if let Object::Node(node) = object
            && node.role == Role::Manager
            && node.description.facts().unlock_key_id != Some(wanted.id())
        {
            names.push(node.description.hostname);
        }
    }
    Ok(names)
}

const POLL_INTERVAL: Duration = Duration::from_millis(200);
