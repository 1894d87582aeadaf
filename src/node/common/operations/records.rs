//! The rules of the reads and writes of records. Each kind states its permissions and its feature level in its `Rules`.

use super::{Rule, Ruled};
use skep_base::types::access::Permission::{Observe, ReadKeys, View};
use skep_base::types::alert::AlertSettings;
use skep_base::types::event::Kind;
use skep_base::types::object::Sensitive;
use skep_base::types::receiver::{Receiver, Silence};
use skep_base::types::record::{Edit, Record as _, RecordRead, RecordWrite};
use skep_base::types::user::User;
use skep_base::types::workload::backup::{BackupRequest, BackupSettings, Standby};
use skep_base::types::workload::https::HttpsSettings;
use skep_base::types::workload::https::certificate::{AcmeAccount, Certificate, ExternalAccount, Order, PrivateRoot};
use skep_base::types::workload::https::dns::DnsSettings;
use skep_base::types::workload::https::maintenance::Pause;
use skep_base::types::workload::protected::ProtectedStack;
use skep_base::types::workload::variables::StackVariables;
use skep_manager::records::requests::{read_permission, write_permission};
use skep_transport::access::audit::{Action, quoted};
use skep_transport::access::witness::Subject;

impl Ruled for RecordRead {
    fn rule(&self) -> Rule {
        let permission = read_permission(&self.kind);
        if matches!(permission, View | Observe) {
            return Rule::needs(permission);
        }
        let rule = Rule::needs(permission).called("reading this part of the swarm's state");
        if permission != ReadKeys {
            return rule;
        }
        rule.logs(Action::new("reads", "records").with(of_kind(&self.kind)), Subject::of(Kind::Access))
    }
}

impl Ruled for RecordWrite {
    fn rule(&self) -> Rule {
        let Self { kind, key, edit, .. } = self;
        let rule = Rule::needs(write_permission(kind));
        let is_update = matches!(edit, Edit::Update { .. });
        let verb = |put, update, remove| match edit {
            Edit::Put(_) => put,
            Edit::Update { .. } => update,
            Edit::Remove => remove,
        };
        let switch = |feature, settings| {
            Action::new(verb("enables", "updates", "disables"), if is_update { settings } else { feature })
        };
        let keyed = |verb, noun| Action::new(verb, noun).named(key);
        let usual = || keyed(verb("stores", "updates", "removes"), "record").with(of_kind(kind));

        let (action, event) = match kind.as_str() {
            HttpsSettings::KIND => (switch("HTTPS", "the settings of HTTPS"), Kind::Swarm),
            Pause::KIND => (keyed(verb("pauses", "pauses", "resumes"), "host"), Kind::Swarm),
            BackupSettings::KIND => (switch("backups", "the settings of backups"), Kind::Backup),
            BackupRequest::KIND if matches!(edit, Edit::Put(_)) => {
                let noun = if key.starts_with("check ") { "a check of" } else { "a backup of" };
                (Action::new("asks for", noun).named(key.split_once(' ').unwrap_or_default().1), Kind::Backup)
            }
            Standby::KIND if *edit == Edit::Remove => (Action::new("resumes", "the restored swarm"), Kind::Backup),
            BackupRequest::KIND | Standby::KIND => (usual(), Kind::Backup),
            Certificate::KIND => (keyed(verb("adds", "adds", "removes"), "certificate"), Kind::Certificate),
            DnsSettings::KIND => {
                (Action::new(verb("sets", "sets", "removes"), "the settings of DNS-01"), Kind::Certificate)
            }
            Order::KIND if is_update => (keyed("retries", "the order for"), Kind::Certificate),
            PrivateRoot::KIND if is_update => (Action::new("rotates", "the private root"), Kind::Certificate),
            AcmeAccount::KIND if is_update => {
                (Action::new("rotates", "the key of the ACME account"), Kind::Certificate)
            }
            Order::KIND | PrivateRoot::KIND | AcmeAccount::KIND | ExternalAccount::KIND => (usual(), Kind::Certificate),
            Receiver::KIND => (keyed(verb("adds", "asks for a test of", "removes"), "alert receiver"), Kind::Alert),
            Silence::KIND => (keyed(verb("begins", "begins", "ends"), "alert silence"), Kind::Alert),
            AlertSettings::KIND => (Action::new("updates", "the settings of alerts"), Kind::Alert),
            other if other.starts_with(" skep.alert") => (usual(), Kind::Alert),
            ProtectedStack::KIND => {
                (keyed(verb("protects", "protects", "ends the protection of"), "stack"), Kind::Swarm)
            }
            StackVariables::KIND => {
                let subject = Subject { stack: key.clone(), ..Subject::of(Kind::Stack) };
                return rule.logs(variables_action(key, edit), subject);
            }
            User::KIND => (user_action(key, edit), Kind::User),
            _ => (usual(), Kind::Swarm),
        };
        rule.logs(action, Subject::of(event))
    }
}

fn user_action(name: &str, edit: &Edit) -> Action {
    let user = match edit {
        Edit::Put(json) | Edit::Update { after: json, .. } => User::from_json(&json.0),
        Edit::Remove => None,
    };
    match (user, edit) {
        (Some(user), Edit::Update { .. }) => {
            Action::new("updates", "user").named(name).with(format_args!("to {:.300}", user.rights().to_string()))
        }
        (Some(user), _) if user.generation == 0 => {
            Action::new("adds", "user").named(name).with(format_args!("as {}", user.role))
        }
        (_, Edit::Remove) => Action::new("removes", "user").named(name),
        _ => Action::new("renews", "the key of user").named(name),
    }
}

/// Names the variables that an edit sets or removes, and never a value.
fn variables_action(stack: &str, edit: &Edit) -> Action {
    let parse = |json: &Sensitive| StackVariables::from_json(&json.0).unwrap_or_default();
    let (old, new) = match edit {
        Edit::Put(json) => (StackVariables::default(), parse(json)),
        Edit::Update { before, after } => (parse(before), parse(after)),
        Edit::Remove => return Action::new("removes", "the variables of stack").named(stack),
    };
    let set = new.values.keys().filter(|name| old.values.get(*name) != new.values.get(*name));
    let removed = old.values.keys().filter(|name| !new.values.contains_key(*name));
    let names: Vec<String> = set.chain(removed).map(|name| quoted(name)).collect();
    Action::new("changes", "the variables of stack").named(stack).with(format_args!("({:.300})", names.join(", ")))
}

fn of_kind(kind: &str) -> String {
    format!("of kind {}", quoted(kind.trim_start()))
}
