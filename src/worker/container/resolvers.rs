//! Keeps the `/etc/resolv.conf` of running containers in step with the host's.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use super::table::Shared;
use crate::network::resolv_conf::ResolvConf;
use crate::shim::layout::Layout;
use skep_base::types::ObjectId;

#[derive(Debug, Default)]
pub struct Resolvers {
    of_host: ResolvConf,
    /// The containers whose file was compared with `of_host`.
    current: BTreeSet<ObjectId>,
}

impl Resolvers {
    pub fn follow_host(&mut self, shared: &Shared) {
        let table = shared.table();
        let running = table.entries.values().filter(|it| it.status.process.is_some() && !it.status.state.is_terminal());
        let plans: Vec<_> = running.filter_map(|entry| entry.plan.clone()).collect();
        drop(table);
        if plans.is_empty() {
            return;
        }
        let of_host = ResolvConf::of_host();
        let layout = Layout::of(&shared.node.data_dir);
        if of_host != self.of_host {
            *self = Self { of_host, current: BTreeSet::new() };
        }
        for plan in plans.iter().filter(|plan| !self.current.contains(&plan.task)) {
            if let Some(text) = shared.networks.resolv_conf(plan)
                && let Err(error) = rewrite(&layout.task(plan.task), &plan.network.resolv_conf, &text)
            {
                warn!("task {} keeps its old DNS servers: {error}", plan.task);
            }
        }
        self.current = plans.iter().map(|plan| plan.task).collect();
    }
}

/// Writes in place, because the file is mounted. A file that the container has changed is left alone. `first` is the text
/// that the container started with.
fn rewrite(dir: &Path, first: &str, text: &str) -> io::Result<()> {
    let path = dir.join("resolv.conf");
    let copy = dir.join("resolv.conf.written");
    let written = fs::read_to_string(&copy).unwrap_or_else(|_| first.to_owned());
    // The length comes first, because the container can make the file as large as it likes.
    if written == text || fs::metadata(&path)?.len() != written.len() as u64 || fs::read(&path)? != written.as_bytes() {
        return Ok(());
    }
    fs::write(copy, text)?;
    let mut file = File::options().write(true).open(path)?;
    file.write_all(text.as_bytes())?;
    file.set_len(text.len() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_follows_until_its_container_changes_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("resolv.conf");
        let check = |text| rewrite(dir.path(), "first", text).and_then(|()| fs::read_to_string(&path)).unwrap();
        fs::write(&path, "first").unwrap();
        assert_eq!(["second", "new"].map(check), ["second", "new"]);
        fs::write(&path, "own").unwrap();
        assert_eq!(check("third"), "own");
    }
}
