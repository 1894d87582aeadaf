//! Says who may read and write the settings of DNS-01.

use crate::records::{self, Limit, Rules};
use skep_base::types::access::Permission;
use skep_base::types::object::Sensitive;
use skep_base::types::record::{Record as _, StoredRecord};
use skep_base::types::workload::https::dns::DnsSettings;
use skep_base::types::{Revision, Status};
use skep_consensus::store::State;

/// Returns the settings of DNS-01 with their credentials, or `None` while DNS-01 or HTTPS is off.
pub fn settings(state: &State) -> Option<DnsSettings> {
    super::settings(state)?;
    records::get(state, DnsSettings::KEY)
}

/// Returns the revision at which the settings were written. Orders and reports notice new credentials by it. A digest
/// of the credentials would let a client test guesses of them.
pub fn settings_version(state: &State) -> Option<Revision> {
    records::of_kind(state, DnsSettings::KIND).next().map(StoredRecord::version)
}

impl Rules for DnsSettings {
    const NOUN: &'static str = "DNS-01 setting";
    const LIMIT: Limit =
        Limit { count: 1, bytes: 320 << 10, hint: "give --dns-env-file only the provider's variables" };
    const READ: Permission = Permission::Observe;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { provider, wildcards, resolvers, wait_ms, mut environment, mut files } = self;
        for value in environment.values_mut().chain(files.values_mut()) {
            *value = Sensitive::default();
        }
        Self { provider, wildcards, resolvers, wait_ms, environment, files }
    }

    fn check_write(_: &State, _: Option<&Self>, new: Option<&Self>) -> Result<(), Status> {
        new.map_or(Ok(()), Self::check)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_reads_only_the_names_of_the_credentials() {
        let with = |value: &[u8]| DnsSettings {
            environment: [("TOKEN".to_owned(), Sensitive(value.to_vec()))].into(),
            files: [("KEY_FILE".to_owned(), Sensitive(value.to_vec()))].into(),
            ..DnsSettings::default()
        };
        assert_eq!(with(b"HIDE-ME").redacted(), with(b""));
    }
}
