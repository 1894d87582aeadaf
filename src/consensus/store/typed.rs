//! Reads that return the object of a kind instead of an [`Object`].

use super::State;
use skep_base::types::object::{Network, Node, Service, Task};
use skep_base::types::{Kind, NodeId, Object, ObjectId, Selector};

impl State {
    pub fn node(&self, id: NodeId) -> Option<&Node> {
        self.get(Kind::Node, id.into()).and_then(|stored| node(&stored.object))
    }

    pub fn service(&self, id: ObjectId) -> Option<&Service> {
        self.get(Kind::Service, id).and_then(|stored| service(&stored.object))
    }

    pub fn task(&self, id: ObjectId) -> Option<&Task> {
        self.get(Kind::Task, id).and_then(|stored| task(&stored.object))
    }

    /// A stored network, also one that was removed and still has tasks.
    pub fn network(&self, id: ObjectId) -> Option<&Network> {
        self.get(Kind::Network, id).and_then(|stored| network(&stored.object))
    }

    pub fn networks(&self) -> impl Iterator<Item = &Network> {
        self.iter(Kind::Network).filter_map(|stored| network(&stored.object))
    }

    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.iter(Kind::Node).filter_map(|stored| node(&stored.object))
    }

    pub fn services(&self) -> impl Iterator<Item = &Service> {
        self.iter(Kind::Service).filter_map(|stored| service(&stored.object))
    }

    pub fn all_tasks(&self) -> impl Iterator<Item = &Task> {
        self.iter(Kind::Task).filter_map(|stored| task(&stored.object))
    }

    /// The tasks that match, from the indexes, in order of id.
    pub fn tasks(&self, selector: Selector) -> impl Iterator<Item = &Task> {
        self.find(Kind::Task, &[selector]).into_iter().filter_map(|stored| task(&stored.object))
    }

    /// The swarm's feature level, which determines the formats that it may write; 0 until the cluster object exists.
    pub fn feature_level(&self) -> u32 {
        self.cluster().map_or(0, |cluster| cluster.feature_level)
    }
}

fn node(object: &Object) -> Option<&Node> {
    if let Object::Node(node) = object { Some(node) } else { None }
}

fn network(object: &Object) -> Option<&Network> {
    if let Object::Network(network) = object { Some(network) } else { None }
}

fn service(object: &Object) -> Option<&Service> {
    if let Object::Service(service) = object { Some(service) } else { None }
}

fn task(object: &Object) -> Option<&Task> {
    if let Object::Task(task) = object { Some(task) } else { None }
}
