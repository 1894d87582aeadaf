//! Files as people save them, Docker's spellings, and arguments that have no effect.

use std::io::Write as _;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Command;

use serde_json::{Value, json};
use skep_base::sys::entropy::OsEntropy;
use skep_consensus::backup::{Reader, Writer};

use super::swarm::{Swarm, skep_with_input};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[test]
fn dockers_spellings_work_and_arguments_without_effect_warn() {
    let mut swarm = Swarm::empty();
    swarm.join(|manager| manager.arguments.extend(["--token".to_owned(), "stray".to_owned()]));
    let manager = &swarm.managers[0];
    assert!(manager.log_since(0).contains("the join token is ignored without --join"));
    let run = |line: &str| manager.skep(&words(line));
    let read = |line: &str| manager.json(&words(line));
    let warning = |input: &[u8], line: &str| {
        let ended = manager.skep_with_input(input, &words(line));
        assert_eq!(ended.code, Some(0), "{line}: {}", ended.stderr);
        ended.stderr
    };

    assert_eq!(run("version").ok(), run("--version").ok());
    assert!(run("help node update").ok().contains("--label-rm"));
    let id = read("status")["node_id"].clone();
    assert_eq!(read("node inspect self")["id"], id);
    assert_eq!(read("node list -f Role=Manager -f membership=accepted")[0]["id"], id);
    assert_eq!(read("node list -f role=worker"), json!([]));

    run("node update --label-add disk=ssd self").ok();
    assert_eq!(read("node ls -f node.label=disk=ssd")[0]["id"], id);
    assert_eq!(warning(b"", "node update --label-rm disk=ssd self"), "");
    assert_eq!(read("node ls -f label=disk"), json!([]));
    assert!(warning(b"", "node update --label-rm disk self").contains("has no such label"));

    assert!(warning(b"\n", "secret create -l flag a -").contains("only white space"));
    assert_eq!(warning(b"x\n", "secret create b -"), "");
    assert_eq!(warning(b"x\n", "secret create c -"), "");
    let both = read("secret inspect a b");
    assert_eq!(both[0]["spec"]["annotations"]["labels"], json!({ "flag": "" }));
    assert_eq!(both[1], read("secret inspect b"));
    let ended = run("secret remove a missing b --json");
    assert!(ended.code == Some(3) && ended.stderr.contains("not attempted: b"), "{}", ended.stderr);
    assert_eq!(serde_json::from_str::<Value>(&ended.stdout).unwrap()[0]["id"], both[0]["id"]);
    assert_eq!(run("secret rm b c").ok().lines().count(), 2);
    assert_eq!(read("secret list"), json!([]));
}

#[test]
fn a_passphrase_opens_a_backup_however_its_file_was_saved() {
    let swarm = Swarm::of(1);
    let path = swarm.path().join("backup");
    let file = path.to_str().unwrap();
    let save = |passphrase: &[u8]| {
        swarm.managers[0].skep_with_input(passphrase, &["backup", "save", file, "-f", "--passphrase-file", "-"]).ok();
    };
    let inspect = |passphrase: &[u8]| {
        skep_with_input(passphrase, |command| {
            command.args(["backup", "inspect", file, "--passphrase-file", "-"]);
        })
    };
    save(&"\u{feff}blue kettle\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>());
    inspect(b"blue kettle").ok();
    inspect(b"\xef\xbb\xbf\r\nblue kettle\r\n\r\n").ok();
    inspect(b"\xef\xbb\xbfred kettle").refused(3, &["passphrase"]);
    inspect(b"blue kettle \n").refused(3, &["a space at the start or the end"]);

    // Version 0.1.0 sealed with the file's bytes, byte order mark included.
    let bytes = std::fs::read(&path).unwrap();
    let mut reader = Reader::open(bytes.as_slice(), Some(b"blue kettle")).unwrap();
    let mut writer = Writer::begin(Vec::new(), reader.info(), Some(b"\xef\xbb\xbfold"), &mut OsEntropy).unwrap();
    while let Some(chunk) = reader.next_chunk().unwrap() {
        writer.write(&chunk).unwrap();
    }
    std::fs::write(&path, writer.finish().unwrap().0).unwrap();
    inspect(b"\xef\xbb\xbfold\r\n").ok();
}

#[test]
fn self_names_the_node_that_answers() {
    let swarm = Swarm::of(2);
    let other = &swarm.managers[1];
    let id = other.json(&["status"])["node_id"].clone();
    assert_eq!(other.json(&["raft", "transfer", "self"])["leader"], id);
    let outcome = |line: &str| {
        let ended = other.skep(&words(line));
        (ended.code, ended.stderr)
    };
    for command in ["node approve", "ca rotate --skip"] {
        assert_eq!(outcome(&format!("{command} self")), outcome(&format!("{command} {}", id.as_str().unwrap())));
    }
}

#[test]
fn a_passphrase_is_read_from_a_descriptor_of_any_kind() {
    let swarm = Swarm::of(1);
    let backup = swarm.path().join("backup");
    let key = swarm.path().join("passphrase");
    let save = ["backup", "save", backup.to_str().unwrap(), "--passphrase-file", "-"];
    swarm.managers[0].skep_with_input(b"blue kettle", &save).ok();
    let inspect = |input: OwnedFd, descriptor: &str| {
        let script = r#"exec "$0" backup inspect "$1" --passphrase-fd "$2" 3<&0 </dev/null"#;
        let mut shell = Command::new("sh");
        shell.args(["-c", script, env!("CARGO_BIN_EXE_skep")]).arg(&backup).arg(descriptor);
        String::from_utf8(shell.stdin(input).output().unwrap().stderr).unwrap()
    };

    let (mut writer, reader) = UnixStream::pair().unwrap();
    writer.write_all(b"blue kettle\n").unwrap();
    drop(writer);
    assert_eq!(inspect(reader.into(), "3"), "");

    std::fs::write(&key, "blue kettle").unwrap();
    let file = std::fs::File::open(&key).unwrap();
    for _ in 0..2 {
        assert_eq!(inspect(file.try_clone().unwrap().into(), "3"), "");
    }
    assert!(inspect(file.into(), "900").contains("cannot read the passphrase from descriptor 900"));
}
