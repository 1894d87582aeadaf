//! Records of any kind. What is read is redacted.

use std::time::Duration;

use super::services::all_pages;
use super::{Client, ClientError, Written};
use skep_base::codec::envelope;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::order::Order as _;
use skep_base::types::api::Call;
use skep_base::types::object::Sensitive;
use skep_base::types::record::{Edit, Keys, Record, RecordRead, RecordWrite, ReportedRecord, Versioned};
use skep_base::types::workload::defaults::ServiceDefaults;
use skep_base::types::workload::failover::FailoverSettings;
use skep_base::types::workload::revision::{DeniedDeploy, DeployStep};
use skep_base::types::workload::wire::{NodeReport, Page, WorkloadAnswer, WorkloadRead, WorkloadWrite};
use skep_base::types::{ChangeId, Expect, Revision};

impl Client {
    #[doc(hidden)]
    pub fn record<R: Record>(
        &mut self,
        key: &str,
        stale: bool,
        timeout: Duration,
    ) -> Result<Option<Versioned<R>>, ClientError> {
        Ok(self.read_records(Keys::One(key.to_owned()), stale, timeout)?.items.pop())
    }

    /// What the swarm adds to new services.
    #[doc(hidden)]
    pub fn service_defaults(&mut self, stale: bool, timeout: Duration) -> Result<ServiceDefaults, ClientError> {
        let record = self.record::<ServiceDefaults>(ServiceDefaults::KEY, stale, timeout)?;
        Ok(record.map(|record| record.value).unwrap_or_default())
    }

    /// Returns the swarm's failover settings.
    #[doc(hidden)]
    pub fn failover_settings(&mut self, stale: bool, timeout: Duration) -> Result<FailoverSettings, ClientError> {
        let record = self.record::<FailoverSettings>(FailoverSettings::KEY, stale, timeout)?;
        Ok(record.map(|record| record.value).unwrap_or_default())
    }

    /// The records whose keys begin with `prefix`, in order of key.
    #[doc(hidden)]
    pub fn records<R: Record>(
        &mut self,
        prefix: &str,
        stale: bool,
        timeout: Duration,
    ) -> Result<Vec<Versioned<R>>, ClientError> {
        let keys = |after| Keys::WithPrefix { prefix: prefix.to_owned(), after };
        let mut all = all_pages(|after| self.read_records::<R>(keys(after), stale, timeout))?;
        all.order_by_key(|record| record.value.key());
        Ok(all)
    }

    /// Creates or replaces a record. One that was read lacks its secrets: change it with [`Self::update_record`].
    #[doc(hidden)]
    pub fn put_record<R: Record>(
        &mut self,
        record: &R,
        expect: Option<Expect>,
        timeout: Duration,
    ) -> Result<Written, ClientError> {
        self.write_record::<R>(record.key(), expect, Edit::Put(record.to_json()), timeout)
    }

    /// Writes the fields that `change` alters, unless the record was written after it was `read`.
    #[doc(hidden)]
    pub fn update_record<R: Record>(
        &mut self,
        mut read: Versioned<R>,
        change: impl FnOnce(&mut R),
        timeout: Duration,
    ) -> Result<Written, ClientError> {
        let key = read.value.key();
        let before = read.value.to_json();
        change(&mut read.value);
        let edit = Edit::Update { before, after: read.value.to_json() };
        self.write_record::<R>(key, Some(Expect::Version(read.version)), edit, timeout)
    }

    #[doc(hidden)]
    pub fn remove_record<R: Record>(
        &mut self,
        key: &str,
        if_version: Option<Revision>,
        timeout: Duration,
    ) -> Result<Written, ClientError> {
        self.write_record::<R>(key.to_owned(), if_version.map(Expect::Version), Edit::Remove, timeout)
    }

    /// Stores a record in the name of the calling node. The call takes less than 32 KiB.
    #[doc(hidden)]
    pub fn report_record<R: Record>(&mut self, record: &R, timeout: Duration) -> Result<(), ClientError> {
        self.read(timeout, |client, deadline| {
            let record = ReportedRecord { kind: R::KIND.to_owned(), json: record.to_json() };
            let body = envelope::encode_v2(&NodeReport::Record { change: ChangeId(OsEntropy.next_u128()), record });
            client.attempt_with(Call::Report, &body, deadline, envelope::decode_v2)
        })
    }

    #[doc(hidden)]
    pub fn deploy_step(&mut self, stack: &str, step: &DeployStep, timeout: Duration) -> Result<(), ClientError> {
        let write = WorkloadWrite::Deploy { stack: stack.to_owned(), step: serde_json::json!(step).to_string() };
        self.write_workload(write, None, timeout).map(drop)
    }

    /// Has the audit log note that this client has refused a change of a stack, because of the user's role.
    #[doc(hidden)]
    pub fn report_denial(&mut self, stack: &str, key: &str, timeout: Duration) {
        let step = serde_json::json!(DeniedDeploy { denied_key: key.to_owned() }).to_string();
        // The answer is a denial, and the caller has a more exact one.
        let _ = self.write_workload(WorkloadWrite::Deploy { stack: stack.to_owned(), step }, None, timeout);
    }

    /// Makes further clients of the same swarm, on any thread.
    #[doc(hidden)]
    pub fn connector(&self) -> impl Fn(Duration) -> Result<Self, ClientError> + Send + use<> {
        let target = self.target.clone();
        move |timeout| Self::connect(target.clone(), timeout)
    }

    fn read_records<R: Record>(
        &mut self,
        keys: Keys,
        stale: bool,
        timeout: Duration,
    ) -> Result<Page<Versioned<R>>, ClientError> {
        let what = WorkloadRead::Records(RecordRead { kind: R::KIND.to_owned(), keys });
        let WorkloadAnswer::Records(Page { items, after }) = self.read_workload(what, stale, timeout)? else {
            return Err(self.unexpected());
        };
        let decode =
            |it: &Versioned<Sensitive>| Some(Versioned { value: R::from_json(&it.value.0)?, version: it.version });
        Ok(Page { items: items.iter().map(decode).collect::<Option<_>>().ok_or_else(|| self.unexpected())?, after })
    }

    fn write_record<R: Record>(
        &mut self,
        key: String,
        expect: Option<Expect>,
        edit: Edit,
        timeout: Duration,
    ) -> Result<Written, ClientError> {
        let write = RecordWrite { kind: R::KIND.to_owned(), key, expect, edit };
        self.write_workload(WorkloadWrite::Record(write), None, timeout)
    }
}
