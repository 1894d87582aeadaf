//! Priorities for lines that go to systemd's journal (`SyslogLevelPrefix=` in systemd.exec(5)).

use std::sync::LazyLock;

use log::Level;

/// Whether standard error is the journal. The variable alone does not tell, because it is inherited.
pub fn is_connected() -> bool {
    static IS_CONNECTED: LazyLock<bool> = LazyLock::new(|| {
        let own = rustix::fs::fstat(std::io::stderr()).map(|stat| format!("{}:{}", stat.st_dev, stat.st_ino));
        own.is_ok_and(|own| std::env::var("JOURNAL_STREAM") == Ok(own))
    });
    *IS_CONNECTED
}

/// Text for standard error. In the journal, each of its lines begins with a priority of syslog(3).
pub fn with_priority(level: Level, text: &str) -> String {
    let priority = match level {
        _ if !is_connected() => return text.to_owned(),
        Level::Error => "<3>",
        Level::Warn => "<4>",
        Level::Info => "<6>",
        Level::Debug | Level::Trace => "<7>",
    };
    format!("{priority}{}", text.replace('\n', &format!("\n{priority}")))
}
