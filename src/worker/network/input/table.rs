//! The rules of a firewall's table, and the way of a connection's first packet through them. No I/O.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// Ports that should be open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Opening {
    /// `tcp` or `udp`.
    pub protocol: &'static str,
    /// The first port is tested for all of them.
    pub ports: RangeInclusive<u16>,
    /// The IPv4 address or subnet that a new rule admits, or `None` for everybody.
    pub source: Option<String>,
}

impl Opening {
    /// One TCP port, for everybody.
    pub const fn tcp(port: u16) -> Self {
        Self { protocol: "tcp", ports: port..=port, source: None }
    }

    pub(super) fn range(&self, separator: char) -> String {
        let first = self.ports.start();
        let last = self.ports.end();
        if first == last { first.to_string() } else { format!("{first}{separator}{last}") }
    }
}

/// The chains of a table by name.
#[derive(Debug, Default)]
pub struct Table(pub BTreeMap<String, Chain>);

#[derive(Debug, Default)]
pub struct Chain {
    pub drops_by_policy: bool,
    pub rules: Vec<Rule>,
}

#[derive(Debug)]
pub struct Rule {
    pub conditions: Vec<Condition>,
    pub verdict: Verdict,
}

#[derive(Debug)]
pub enum Condition {
    Protocols(Vec<String>),
    Ports(Vec<RangeInclusive<u16>>),
    /// It holds for every first packet from another machine, or for none.
    Fixed(bool),
    Not(Box<Self>),
    /// It depends on the sender, or skep does not know it.
    Unknown,
}

#[derive(Debug)]
pub enum Verdict {
    /// The rule accepts the packet, or does something that skep cannot follow.
    MayAccept,
    Drop,
    Return,
    Jump(String),
    Continue,
}

impl Table {
    /// Returns those of the `wanted` ports that the base chain `name` refuses to every sender.
    pub fn closed(&self, name: &str, wanted: &[Opening]) -> Vec<Opening> {
        let is_closed = |opening: &&Opening| match self.follow(name, opening, 0) {
            Outcome::MayBeAccepted => false,
            Outcome::MayReturn => self.0.get(name).is_some_and(|chain| chain.drops_by_policy),
            Outcome::Dropped => true,
        };
        wanted.iter().filter(is_closed).cloned().collect()
    }

    /// Removes the rules that may admit only some senders, such as those of a VPN.
    pub fn for_strangers(mut self) -> Self {
        for chain in self.0.values_mut() {
            chain.rules.retain(|rule| !rule.conditions.iter().any(|condition| matches!(condition, Condition::Unknown)));
        }
        self
    }

    /// Returns the best that can happen to the packet in a chain.
    fn follow(&self, name: &str, opening: &Opening, depth: usize) -> Outcome {
        let Some(chain) = self.0.get(name) else { return Outcome::MayBeAccepted };
        if depth > MAX_JUMPS {
            return Outcome::MayBeAccepted;
        }
        let mut best = Outcome::Dropped;
        for rule in &chain.rules {
            let results: Vec<_> = rule.conditions.iter().map(|condition| condition.holds(opening)).collect();
            if results.contains(&Some(false)) {
                continue;
            }
            match &rule.verdict {
                Verdict::MayAccept => return Outcome::MayBeAccepted,
                Verdict::Continue => continue,
                Verdict::Return => best = Outcome::MayReturn,
                Verdict::Drop => {}
                Verdict::Jump(target) => match self.follow(target, opening, depth + 1) {
                    Outcome::MayBeAccepted => return Outcome::MayBeAccepted,
                    Outcome::MayReturn => continue,
                    Outcome::Dropped => {}
                },
            }
            let applies_to_every_sender = !results.contains(&None);
            if applies_to_every_sender {
                return best;
            }
        }
        Outcome::MayReturn
    }
}

impl Condition {
    pub fn negated_if(self, is_negated: bool) -> Self {
        if is_negated { Self::Not(Box::new(self)) } else { self }
    }

    /// Returns `None` if it may hold.
    fn holds(&self, opening: &Opening) -> Option<bool> {
        match self {
            Self::Protocols(names) => {
                // Without /etc/protocols, both programs may print numbers.
                let number = if opening.protocol == "tcp" { "6" } else { "17" };
                Some(names.iter().any(|name| name == opening.protocol || name == number))
            }
            Self::Ports(ranges) => Some(ranges.iter().any(|range| range.contains(opening.ports.start()))),
            Self::Fixed(holds) => Some(*holds),
            Self::Not(condition) => condition.holds(opening).map(|holds| !holds),
            Self::Unknown => None,
        }
    }
}

enum Outcome {
    MayBeAccepted,
    MayReturn,
    Dropped,
}

/// The kernel's `NFT_JUMP_STACK_SIZE`.
const MAX_JUMPS: usize = 16;
