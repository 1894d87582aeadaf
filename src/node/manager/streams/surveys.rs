//! The threads `survey`, which ask nodes for the scheduler which volumes they have. They run only while it has questions.

use std::sync::{Arc, Weak};

use super::{Admitted, Requester, Server};
use crate::manager::leader::LeaderHandle;
use skep_base::sys::thread;
use skep_base::types::access::Principal;
use skep_base::types::workload::stream::{Message, Request};
use skep_base::types::workload::survey::{Query, Survey};
use skep_base::types::{Code, NodeId, Status};
use skep_manager::volumes::Surveys;
use skep_transport::stream::unexpected;

pub(super) fn serve(server: &Arc<Server>, surveys: &Surveys, controllers: Weak<LeaderHandle>) {
    let server = Arc::downgrade(server);
    surveys.serve_with(move |surveys| {
        let (Some(server), controllers) = (server.upgrade(), controllers.clone()) else { return false };
        let run = move || {
            while let Some((node, request)) = surveys.take_request() {
                let sources = request.sources.clone();
                let process_volumes = request.process_volumes.clone();
                let slots_to_name = request.slots_to_name.clone();
                let images = request.images.clone();
                let query = Query { sources, process_volumes, slots_to_name, images, ..Query::default() };
                let survey = server.survey(node, &query);
                let survey = survey.inspect_err(|status| debug!("node {node} does not tell its volumes: {status}"));
                surveys.reply(node, request, survey.ok());
                controllers.upgrade().inspect(|controllers| controllers.wake());
            }
        };
        thread::spawn("survey", run).is_ok()
    });
}

impl Server {
    fn survey(&self, node: NodeId, query: &Query) -> Result<Survey, Status> {
        let request = Request::Volumes { node, action: query.action() };
        let by = Admitted { requester: Requester::Local, principal: Principal::DAEMON, action: None };
        match self.open(None, node, &request, &by)? {
            Some((_, Message::Json(text))) => serde_json::from_slice(text.as_bytes()).map_err(|_| unexpected()),
            Some(_) => Err(unexpected()),
            None => Err(Status::new(Code::Unavailable, "it is not connected to a manager")),
        }
    }
}
