//! The user and the groups of a task, from `/etc/passwd` and `/etc/group`. A name that the node's files lack is looked up in
//! its other sources, such as LDAP.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::{fs, io};

use rustix::process::{Gid, Uid, getegid, geteuid};
use rustix::thread::CapabilitySet;
use serde::{Deserialize, Serialize};

use skep_base::sys::credentials::NOBODY;
use skep_base::sys::error::Context as _;
use skep_base::sys::lookup;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credentials {
    pub uid: u32,
    pub gid: u32,
    /// The supplementary groups. `None` if the shim is not root, and the task keeps the shim's credentials.
    pub groups: Option<Vec<u32>>,
}

/// The node's users and groups, and who the shim is.
#[derive(Debug)]
pub struct Accounts {
    passwd: String,
    group: String,
    own_uid: u32,
    own_gid: u32,
    own_groups: Vec<u32>,
    /// They are those of an image, whose default user and group are root.
    is_image: bool,
}

impl Accounts {
    pub fn load() -> Self {
        let read = |path| String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
        Self {
            is_image: false,
            passwd: read("/etc/passwd"),
            group: read("/etc/group"),
            own_uid: geteuid().as_raw(),
            own_gid: getegid().as_raw(),
            own_groups: rustix::process::getgroups().unwrap_or_default().iter().map(|gid| gid.as_raw()).collect(),
        }
    }

    /// Adds the user of `USER[:GROUP]` with its groups, if only the node's other sources know that name.
    pub fn with_user(mut self, spec: &str) -> Self {
        let user = spec.split(':').next().unwrap_or_default();
        if !user.is_empty()
            && find(&self.passwd, user).is_none()
            && let Some(line) = lookup::other_user(user)
        {
            // A directory may spell the name in another case.
            self.passwd += &format!("\n{user}:{}", line.split_once(':').unwrap_or_default().1);
            self.group.extend(lookup::other_memberships(user).iter().map(|gid| format!("\n{gid}:x:{gid}:{user}")));
        }
        self
    }

    pub const fn of_image(passwd: String, group: String) -> Self {
        Self { passwd, group, own_uid: 0, own_gid: 0, own_groups: Vec::new(), is_image: true }
    }

    /// Resolves `USER`, `USER:GROUP` or the default, with further groups.
    pub fn credentials(&self, spec: &str, further: &[String]) -> io::Result<Credentials> {
        let (user, group) = spec.split_once(':').unwrap_or((spec, ""));
        let uid = match user {
            "" if self.own_uid != 0 || self.is_image => self.own_uid,
            "" => self.nobody(),
            user => self.uid(user)?,
        };
        let gid = (!group.is_empty()).then(|| self.gid(group)).transpose()?;
        let mut groups = further.iter().map(|group| self.gid(group)).collect::<Result<Vec<_>, _>>()?;
        if self.own_uid != 0 {
            let is_own = |gid: &u32| *gid == self.own_gid || self.own_groups.contains(gid);
            if uid != self.own_uid || gid.is_some_and(|gid| gid != self.own_gid) {
                bail!("cannot run as user {spec:?}: this node runs without root, as uid {}", self.own_uid);
            }
            if let Some((_, name)) = groups.iter().zip(further).find(|(gid, _)| !is_own(gid)) {
                bail!("cannot add group {name:?}: this node runs without root");
            }
            return Ok(Credentials { uid, gid: self.own_gid, groups: None });
        }
        if uid == PROXY && !self.is_image {
            bail!("cannot run as user {spec:?}: uid {PROXY} is kept for the proxy, which holds the keys of sites");
        }
        if uid == skep_base::sys::confined::LEGO_USER && !self.is_image {
            bail!("cannot run as user {spec:?}: uid {uid} is kept for lego, which holds DNS credentials");
        }
        // Two names may share a uid, and differ in their groups.
        let entry = rows(&self.passwd, &uid.to_string(), 6)
            .find(|row| row[0] == user && number(row[2]) == Some(uid))
            .or_else(|| self.passwd_entry(uid));
        if let (Some(entry), None) = (&entry, gid) {
            let memberships =
                rows(&self.group, entry[0], 4).filter(|row| row[3].split(',').any(|member| member == entry[0]));
            groups.extend(memberships.filter_map(|row| number(row[2])));
        }
        // Docker gives an unknown uid the group 0. On the node's own file system that would open root's files.
        let gid = gid.or_else(|| number(entry?[3])).unwrap_or(if self.is_image { 0 } else { NOBODY });
        groups.push(gid);
        groups.sort_unstable();
        groups.dedup();
        Ok(Credentials { uid, gid, groups: Some(groups) })
    }

    /// Resolves a uid that the swarm has given out. It fails if the node has the number for another purpose.
    ///
    /// An account with the [`given_name`] was made for the task, because some programs need an entry in `/etc/passwd`.
    pub fn given_credentials(&self, uid: u32, further: &[String]) -> io::Result<Credentials> {
        let group = rows(&self.group, &uid.to_string(), 3).find(|row| number(row[2]) == Some(uid)).map(|row| row[0]);
        if let Some(name) = self.name(uid).into_iter().chain(group).find(|name| *name != given_name(uid)) {
            bail!(
                "cannot run as its own user {uid}: on this node that number belongs to {name}; give the service another \
                 user, such as `--user nobody`, or `user: nobody` in its file"
            );
        }
        self.credentials(&format!("{uid}:{uid}"), further)
    }

    pub fn nobody(&self) -> u32 {
        find(&self.passwd, "nobody").unwrap_or(NOBODY)
    }

    pub fn uid(&self, user: &str) -> io::Result<u32> {
        let other = || number(self.other(user, lookup::other_user)?.split(':').nth(2)?);
        find(&self.passwd, user).or_else(other).context(format!("user {user:?} is not in {} /etc/passwd", self.whose()))
    }

    pub fn gid(&self, group: &str) -> io::Result<u32> {
        let other = || self.other(group, lookup::group_id).filter(|id| *id != u32::MAX);
        find(&self.group, group)
            .or_else(other)
            .context(format!("group {group:?} is not in {} /etc/group", self.whose()))
    }

    pub fn name(&self, uid: u32) -> Option<&str> {
        self.passwd_entry(uid).map(|entry| entry[0])
    }

    pub fn home(&self, uid: u32) -> Option<PathBuf> {
        self.passwd_entry(uid).map(|entry| entry[5].into())
    }

    /// The node's sources say nothing about the accounts of an image.
    fn other<T>(&self, name: &str, look_up: fn(&str) -> Option<T>) -> Option<T> {
        if self.is_image { None } else { look_up(name) }
    }

    const fn whose(&self) -> &'static str {
        if self.is_image { "the image's" } else { "this node's" }
    }

    fn passwd_entry(&self, uid: u32) -> Option<Vec<&str>> {
        let digits = uid.to_string();
        rows(&self.passwd, &digits, 6).find(|row| number(row[2]) == Some(uid))
    }
}

/// Returns the name by which a task knows a uid that the swarm has given out.
pub fn given_name(uid: u32) -> String {
    format!("skep-{uid}")
}

/// Whether this process could start tasks as their users. The error says why not.
pub fn check_privileges() -> io::Result<()> {
    if super::procfs::stat(super::procfs::own_pid()).is_none() {
        bail!("/proc is not mounted");
    }
    if !geteuid().is_root() {
        return Ok(());
    }
    let effective = rustix::thread::capabilities(None).map_or(CapabilitySet::all(), |sets| sets.effective);
    let needed = [
        (CapabilitySet::SETUID, "CAP_SETUID"),
        (CapabilitySet::SETGID, "CAP_SETGID"),
        (CapabilitySet::CHOWN, "CAP_CHOWN"),
        (CapabilitySet::KILL, "CAP_KILL"),
        (CapabilitySet::DAC_OVERRIDE, "CAP_DAC_OVERRIDE"),
    ];
    let missing: Vec<&str> =
        needed.iter().filter(|(set, _)| !effective.contains(*set)).map(|(_, name)| *name).collect();
    if !missing.is_empty() {
        bail!("root cannot run tasks as other users without {}", missing.join(", "));
    }
    let map = fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
    match map.split_ascii_whitespace().collect::<Vec<_>>()[..] {
        [_, _, "1"] => bail!("root cannot run tasks as other users: its user namespace has no other user"),
        _ => Ok(()),
    }
}

/// Whether root's powers end at a user namespace, as in an unprivileged LXC guest.
pub fn is_in_user_namespace() -> bool {
    static ANSWER: LazyLock<bool> = LazyLock::new(|| {
        let map = fs::read_to_string("/proc/self/uid_map");
        map.is_ok_and(|map| !map.split_ascii_whitespace().eq(["0", "0", "4294967295"]))
    });
    *ANSWER
}

/// Makes root act as the owner of `dir`. Records name files to delete and processes to kill, so root must not follow
/// those that another user wrote. The process must have only one thread.
pub fn become_owner_of(dir: &Path) -> io::Result<()> {
    let metadata = fs::metadata(dir)?;
    let uid = Uid::from_raw(metadata.uid());
    let gid = Gid::from_raw(metadata.gid());
    if geteuid().is_root() && !uid.is_root() {
        rustix::thread::set_thread_groups(&[])?;
        rustix::thread::set_thread_res_gid(gid, gid, gid)?;
        rustix::thread::set_thread_res_uid(uid, uid, uid)?;
    }
    Ok(())
}

/// The rows that contain `text`. Splitting the other rows too would take most of the time of a lookup.
fn rows<'a>(table: &'a str, text: &str, min_columns: usize) -> impl Iterator<Item = Vec<&'a str>> {
    let lines = table.lines().filter(move |line| line.contains(text));
    let lines = lines.map(str::trim).filter(|line| !line.starts_with('#'));
    lines.map(|line| line.split(':').collect::<Vec<_>>()).filter(move |row| row.len() >= min_columns)
}

fn find(table: &str, name: &str) -> Option<u32> {
    number(name).or_else(|| number(rows(table, name, 3).find(|row| row[0] == name)?[2]))
}

/// The system calls take the largest number to mean "no change", which would leave a task root.
fn number(text: &str) -> Option<u32> {
    text.parse().ok().filter(|id| *id != u32::MAX)
}

/// The user and group of HAProxy. Neither Debian nor systemd assigns the number, and a user namespace of the usual size has it.
pub const PROXY: u32 = 65_529;

#[cfg(test)]
mod tests {
    use super::*;

    fn check(own_uid: u32, user: &str, groups: &[&str]) -> io::Result<(u32, u32, Option<Vec<u32>>)> {
        let accounts = Accounts {
            is_image: false,
            passwd:
                "root:x:0:0::/root:/bin/sh\nbroken\n#old:x:33:0::/:\n  web:x:33:34::/srv:/bin/sh\nnobody:x:99:98::/:\n"
                    .to_owned(),
            group: "web:x:34:\nlogs:x:4:other,web\ndisk:x:6:\n".to_owned(),
            own_uid,
            own_gid: 34,
            own_groups: vec![4],
        };
        let groups: Vec<String> = groups.iter().map(|group| (*group).to_owned()).collect();
        accounts.credentials(user, &groups).map(|found| (found.uid, found.gid, found.groups))
    }

    #[test]
    fn root_runs_a_task_as_its_user_or_as_nobody() {
        assert_eq!(check(0, "", &[]).unwrap(), (99, 98, Some(vec![98])));
        assert_eq!(check(0, "web", &["disk"]).unwrap(), (33, 34, Some(vec![4, 6, 34])));
        assert_eq!(check(0, "33:disk", &[]).unwrap(), (33, 6, Some(vec![6])));
        assert_eq!(check(0, "1234", &[]).unwrap(), (1234, NOBODY, Some(vec![NOBODY])));
        for user in ["ghost", "web:ghost", "4294967295", "-1", "65529"] {
            assert!(check(0, user, &[]).is_err(), "{user}");
        }
    }

    #[test]
    fn a_given_uid_has_a_group_of_its_own_and_must_not_be_an_account_of_the_node() {
        let check = |passwd: &str, group: &str| {
            let accounts = Accounts { is_image: false, ..Accounts::of_image(passwd.to_owned(), group.to_owned()) };
            accounts.given_credentials(55_001, &[]).map(|found| (found.uid, found.gid, found.groups))
        };
        let own = (55_001, 55_001, Some(vec![55_001]));
        assert_eq!(check("", "").unwrap(), own);
        assert_eq!(check("skep-55001:x:55001:55001::/srv:/bin/sh", "skep-55001:x:55001:").unwrap(), own);
        assert!(
            check("ann:x:55001:100::/home/ann:/bin/sh", "")
                .is_err_and(|error| error.to_string().contains("belongs to ann"))
        );
        assert!(check("", "staff:x:55001:ann").is_err_and(|error| error.to_string().contains("`user: nobody`")));
    }

    #[test]
    fn without_root_only_the_own_user_and_groups_are_accepted() {
        assert_eq!(check(33, "", &[]).unwrap(), (33, 34, None));
        assert_eq!(check(33, "web:web", &["logs"]).unwrap(), (33, 34, None));
        for (user, groups) in [("root", &[][..]), ("web:disk", &[]), ("", &["disk"])] {
            assert!(check(33, user, groups).is_err_and(|error| error.to_string().contains("without root")), "{user}");
        }
    }
}
