//! Reads and describes a backup of the swarm's state, whether it comes from a file or from a repository.

use std::io::Read;

use serde_json::{Value, json};

use skep_base::types::api::BackupInfo;
use skep_base::types::{Code, Kind};
use skep_consensus::backup::{self, BackupError, Reader};
use skep_consensus::store::State;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::ui::Text;

/// A backup that was read to its end, with the state that it holds.
pub struct Opened {
    info: BackupInfo,
    pub state: State,
    /// Whether the backup was encrypted.
    sealed: bool,
    bytes: u64,
}

/// Turns an error in reading a backup into a command's failure, with the matching exit code.
pub fn failed(error: BackupError) -> Failure {
    let failure = if error.is_damage() {
        Failure::damaged(error.to_string())
    } else if error.is_refusal() {
        Failure::refused(Code::InvalidArgument, error.to_string())
    } else {
        Failure::internal(error.to_string())
    };
    failure.with_hint(error.hint())
}

impl Opened {
    pub fn read(input: impl Read, passphrase: Option<&[u8]>) -> Result<Self, BackupError> {
        let mut reader = Reader::open(input, passphrase)?;
        let state = backup::load(&mut reader)?;
        Ok(Self { info: reader.info().clone(), state, sealed: reader.is_sealed(), bytes: reader.bytes_read() })
    }

    /// Reads a backup that is in memory, and is not encrypted.
    #[cfg(node)]
    pub fn of_bytes(bytes: &[u8]) -> Result<Self, Failure> {
        Self::read(bytes, None).map_err(failed)
    }

    /// Returns each kind of object that the backup has, with the number of objects and their size in bytes.
    fn objects(&self) -> impl Iterator<Item = (Kind, u64, u64)> {
        let state = &self.state;
        let all = Kind::ALL.into_iter().map(|kind| (kind, state.count(kind) as u64, state.bytes(kind)));
        all.filter(|(_, count, _)| *count > 0)
    }

    /// Describes the backup as JSON.
    pub fn report(&self) -> Value {
        let mut report = describe_info(&self.info);
        let rows: Vec<Value> = self
            .objects()
            .map(|(kind, count, bytes)| json!({ "kind": kind.name(), "count": count, "bytes": bytes }))
            .collect();
        report["objects"] = rows.into();
        report["bytes"] = self.bytes.into();
        report["sealed"] = self.sealed.into();
        report
    }

    /// Describes the backup for people.
    pub fn text(&self) -> Text {
        let info = &self.info;
        let index = info.position.index;
        let term = info.position.term;
        let mut text = Text::of([
            format!(
                "backup of swarm {} at revision {} (log index {index}, term {term})",
                info.cluster_id, info.revision
            ),
            format!("  made      {} by manager {}, skep {}", info.created_at, info.node_id, info.version),
            format!("  lineage   {}", info.lineage),
            format!("  file      {} bytes, {}", self.bytes, if self.sealed { "encrypted" } else { "not encrypted" }),
        ]);
        for member in &info.members {
            text.line(format!("  member    {} at {}", member.node_id, member.addr));
        }
        for (kind, count, bytes) in self.objects() {
            text.line(format!("  {:<9} {count} ({bytes} bytes)", kind.name()));
        }
        text
    }
}

/// Describes the header of a backup as JSON.
pub fn describe_info(info: &BackupInfo) -> Value {
    let members: Vec<Value> = info
        .members
        .iter()
        .map(|member| json!({ "node_id": member.node_id, "raft_id": member.raft_id, "addr": member.addr, "role": member.role }))
        .collect();
    json!({
        "created_at": info.created_at,
        "version": info.version,
        "node_id": info.node_id,
        "cluster_id": info.cluster_id,
        "lineage": info.lineage,
        "index": info.position.index,
        "term": info.position.term,
        "revision": info.revision,
        "feature_level": info.feature_level,
        "members": members,
    })
}
