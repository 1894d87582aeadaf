//! The managers' judgement of entry nodes and routes, and what the entry nodes have counted and logged.

use std::collections::BTreeMap;
use std::time::Duration;

use super::services::all_pages;
use super::streams::{of_manager, receive_json};
use super::{Client, ClientError, Dialer};
use crate::stream::unexpected;
use skep_base::sys::order::Order as _;
use skep_base::types::api::Filter;
use skep_base::types::workload::https::entry::{AccessPage, Traffic};
use skep_base::types::workload::https::status::{HttpsStatus, RouteStatus};
use skep_base::types::workload::stream::{AccessQuery, EntryAction, Message, Request};
use skep_base::types::workload::wire::{Page, WorkloadAnswer, WorkloadRead};
use skep_base::types::{NodeId, Status};

impl Client {
    #[doc(hidden)]
    pub fn https_status(&mut self, stale: bool, timeout: Duration) -> Result<HttpsStatus, ClientError> {
        let mut page = self.read_judgement(WorkloadRead::HttpsStatus, stale, timeout)?;
        page.items.pop().ok_or_else(|| self.unexpected())
    }

    /// The routes of the services that match, in order of address.
    #[doc(hidden)]
    pub fn http_routes(
        &mut self,
        filter: &Filter,
        stale: bool,
        timeout: Duration,
    ) -> Result<Vec<RouteStatus>, ClientError> {
        let read =
            |after| self.read_judgement(WorkloadRead::HttpRoutes { filter: filter.clone(), after }, stale, timeout);
        let mut routes = all_pages::<Vec<RouteStatus>>(read)?.concat();
        routes.order_by(|one, other| one.address.cmp(&other.address));
        Ok(routes)
    }

    fn read_judgement<T: serde::de::DeserializeOwned>(
        &mut self,
        what: WorkloadRead,
        stale: bool,
        timeout: Duration,
    ) -> Result<Page<T>, ClientError> {
        let WorkloadAnswer::Https(Page { items, after }) = self.read_workload(what, stale, timeout)? else {
            return Err(self.unexpected());
        };
        let items = items.iter().map(|json| serde_json::from_slice(json.as_bytes())).collect::<Result<_, _>>();
        Ok(Page { items: items.map_err(|_| self.unexpected())?, after })
    }
}

impl Dialer {
    /// Waits at most `timeout` for all the entry nodes together.
    pub fn traffic(&self, nodes: Vec<NodeId>, timeout: Duration) -> BTreeMap<NodeId, Result<Traffic, String>> {
        self.poll_nodes("traffic", nodes, timeout, move |node| Request::Entry { node, action: EntryAction::Traffic })
    }

    pub fn access_log(&self, node: NodeId, query: AccessQuery, timeout: Duration) -> Result<AccessPage, Status> {
        let stream = self.request(Request::Entry { node, action: EntryAction::AccessLog(query) }, timeout)?;
        let mut page: AccessPage = receive_json(&stream)?;
        loop {
            match stream.receive().map_err(of_manager)? {
                Message::Json(json) => page
                    .lines
                    .extend(serde_json::from_slice::<AccessPage>(json.as_bytes()).map_err(|_| unexpected())?.lines),
                Message::Done => return Ok(page),
                _ => return Err(unexpected()),
            }
        }
    }
}
