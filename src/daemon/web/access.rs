//! `ui/access.json`: who reads the page, and which documents that reader gets.
//!
//! A manager logs each refusal as a possible misuse of a key. So the page asks only for what this document allows, and
//! the server passes on no other request. The managers still check every read.

use std::time::Duration;

use serde::Serialize;

use skep_base::types::user::UserRole;
use skep_base::types::{Code, Status};
use skep_transport::client::{Client, ClientError};

/// Says for whom a server makes its documents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Audience {
    /// Anybody who reaches a node's listener. The node reads with all rights, so the documents leave out private names.
    Anonymous,
    /// The user of `skep ui`, whose reads the managers limit by its role.
    User,
}

/// A part of the page that not every reader gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Part {
    /// The overview of services and nodes, the requests of sites, and the plots if the reader has `Details` too.
    Figures,
    /// The tasks, revisions and names of variables on the page of a stack.
    Details,
    Logs,
    Backups,
    /// The memory and the disk of nodes.
    Machines,
}

#[derive(Debug, Serialize)]
pub(super) struct Access {
    /// The name of a viewer or a deployer.
    user: Option<String>,
    /// `None` without a login.
    role: Option<UserRole>,
    parts: &'static [Part],
}

impl Access {
    /// Asks the manager each time, because an admin may change a role while the page is open. This needs no leader.
    pub fn read(client: &mut Client, audience: Audience) -> Result<Self, ClientError> {
        if audience == Audience::Anonymous {
            return Ok(Self { user: None, role: None, parts: parts_of(None) });
        }
        let user = client.read_restricted_user(true, TIMEOUT)?;
        let role = Some(user.as_ref().map_or(UserRole::Admin, |user| user.role));
        Ok(Self { user: user.map(|user| user.name), role, parts: parts_of(role) })
    }

    pub fn has(&self, part: Part) -> bool {
        self.parts.contains(&part)
    }

    /// Refuses a part that the reader does not get, in the manager's place.
    pub fn require(&self, part: Part) -> Result<(), ClientError> {
        if self.has(part) {
            return Ok(());
        }
        let role = self.role.map_or("visitor", UserRole::name);
        Err(ClientError::Refused(Status::new(Code::PermissionDenied, format!("this is not shown to a {role}"))))
    }
}

const fn parts_of(role: Option<UserRole>) -> &'static [Part] {
    use Part::{Backups, Details, Figures, Logs, Machines};
    match role {
        None => &[Figures, Backups, Machines],
        Some(UserRole::Viewer) => &[Figures, Details],
        Some(UserRole::Deployer) => &[Figures, Details, Logs],
        Some(UserRole::Admin) => &[Figures, Details, Logs, Backups, Machines],
    }
}

const TIMEOUT: Duration = Duration::from_secs(10);
