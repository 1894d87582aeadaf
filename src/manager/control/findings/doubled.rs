//! Reports the known databases that have two servers on their files. Only an earlier release can have let that happen.

use super::round::Round;
use crate::guard;
use skep_base::types::alert::Subject;
use skep_base::types::finding::{Cause, Finding, FindingKey};

/// skep stops neither server, because the one that stops removes the other's lock file, and that is what loses the rows.
pub(super) fn judge(round: &mut Round<'_>) {
    let doubled = guard::doubled_databases(round.state);
    let finding = doubled.first().map(|(service, data)| {
        let summary =
            format!("two database servers write to {data}, and one is of {service}; they can destroy its files");
        let hint =
            "dump the database now, while both run; then keep one server, and load the dump into an empty volume";
        let lines: Vec<String> = doubled.iter().map(|(service, data)| format!("{service} on {data}")).collect();
        Finding {
            detail: lines.join(", "),
            ..Finding::new(Cause::SecondServer, Subject::default(), summary, hint.to_owned())
        }
    });
    round.conclude_undated(FindingKey::DoubledDatabases, finding);
}
