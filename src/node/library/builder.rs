//! Describes and starts a node that never ends its process.

use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::core::Core;
use super::error::of_start;
use super::function::{Function, FunctionExecutor};
use super::{End, Error, Node, TaskContext};
use crate::common::error::internal;
use crate::common::founders::Founders;
use crate::common::{Config, Options, StartError};
use crate::lifecycle;
use skep_base::sys::thread::Containment;
use skep_base::sys::time::monotonic;
use skep_base::types::object::{Profile, Sensitive};
use skep_worker::executor::Executor;
use skep_worker::tasks::{StartTasks, TaskManager};

/// How to start a node. Without further settings, it is a swarm of one on a free port of the loopback.
///
/// Keep a clone to start the node again after it has ended.
///
/// ```
/// # use skep_node as skep_embed;
/// # let temporary = tempfile::tempdir()?;
/// # let dir = temporary.path();
/// let builder = skep_embed::Node::builder(dir).boot_alone();
/// builder.clone().start()?.map("settings").put("mode", "eco")?;
/// assert!(builder.start()?.map("settings").get("mode")?.is_some());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
#[must_use]
pub struct Builder {
    config: Config,
    options: Options,
    is_listen_given: bool,
    /// A mistake in the settings, which [`Self::start`] returns.
    mistake: Option<StartError>,
    functions: Vec<(String, Function)>,
    /// Set with the first function or executor, so that a program without either does not link the task manager.
    start_tasks: Option<StartTasks>,
}

impl Builder {
    pub(super) fn new(data_dir: PathBuf) -> Self {
        Self {
            config: Config::local(data_dir),
            options: Options { has_small_log: true, ..Options::default() },
            is_listen_given: false,
            mistake: None,
            functions: Vec::new(),
            start_tasks: None,
        }
    }

    /// Where to listen for other nodes, as `host:port`. With port 0 the node takes a free port, and at later starts the same one
    /// if it can. A founder's default is every IPv4 address, with the port of the first founder.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let temporary = tempfile::tempdir()?;
    /// # let dir = temporary.path();
    /// let node = skep_embed::Node::builder(dir).listen("127.0.0.1:0").start()?;
    /// println!("listening on {}", node.listen_addr());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.config.listen = address.into();
        self.is_listen_given = true;
        self
    }

    /// Forms a swarm with the boxes at these addresses, this one among them. Give every box the same addresses in the same order,
    /// and the same secret of at least 128 random bits, at every start. A box whose disk was emptied joins again by itself,
    /// after two minutes. The node ends soon after its start if the others have another secret, list or swarm.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let temporary = tempfile::tempdir()?;
    /// # let dir = temporary.path();
    /// # let address = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string();
    /// # let secret = "q3JxT0mYb7Zk1VwLp9RfAg==";
    /// let node = skep_embed::Node::builder(dir).listen(&address).founders([&address], secret).start()?;
    /// node.wait_until_ready(std::time::Duration::from_secs(60))?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn founders(mut self, addresses: impl IntoIterator<Item = impl AsRef<str>>, secret: impl AsRef<[u8]>) -> Self {
        let addresses = addresses.into_iter().map(|address| address.as_ref().to_owned()).collect();
        match Founders::new(addresses, secret.as_ref()) {
            Ok(founders) => self.options.founders = Some(founders),
            Err(mistake) => self.mistake = Some(mistake),
        }
        self
    }

    /// Joins the swarm of the manager at this address, unless the node is a member already. The token decides the role.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
    /// # let node = &swarm[0];
    /// # use skep_base::types::{Role, api::{Answer, QueryKind}};
    /// # let dir = tempfile::tempdir()?;
    /// let timeout = std::time::Duration::from_secs(60);
    /// let Answer::Token(token) = node.client()?.query(QueryKind::Token(Role::Worker), false, timeout)? else { panic!() };
    /// let worker = skep_embed::Node::builder(dir.path()).join(node.listen_addr().to_string(), &token.0).start()?;
    /// worker.wait_until_ready(timeout)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn join(mut self, manager: impl Into<String>, token: impl AsRef<[u8]>) -> Self {
        self.config.join = Some(manager.into());
        self.config.token = Some(Sensitive(token.as_ref().to_vec()));
        self
    }

    /// The node's name. The default is the host name.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let temporary = tempfile::tempdir()?;
    /// # let dir = temporary.path();
    /// let node = skep_embed::Node::builder(dir).name("kitchen").start()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.config.name = Some(name.into());
        self
    }

    /// The timeouts of a new swarm. The default, [`Profile::Lan`], needs a disk that syncs in well under a second.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let temporary = tempfile::tempdir()?;
    /// # let dir = temporary.path();
    /// # use skep_base::types::object::Profile;
    /// let node = skep_embed::Node::builder(dir).profile(Profile::Sdcard).start()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn profile(mut self, profile: Profile) -> Self {
        self.config.profile = profile;
        self
    }

    /// Makes a node that starts without a leader run what it ran, after 10 s. The managers may have replaced those tasks meanwhile.
    ///
    /// Its local reads then also have the last write, unless that was within 2 s of the power cut. That costs one more sync
    /// whenever writes pause.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let temporary = tempfile::tempdir()?;
    /// # let dir = temporary.path();
    /// let node = skep_embed::Node::builder(dir).boot_alone().start()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn boot_alone(mut self) -> Self {
        self.options.boots_alone = true;
        self
    }

    /// Lets this node run the tasks of services that name this function. Each task calls it on a thread of its own.
    ///
    /// The function should return soon after [`TaskContext::sleep`] has returned false, because nothing can kill a thread. An error
    /// or a panic fails the task, and the service's restart policy decides about the next one.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let temporary = tempfile::tempdir()?;
    /// # let dir = temporary.path();
    /// let node = skep_embed::Node::builder(dir)
    ///     .function("poller", |task| {
    ///         while task.sleep(std::time::Duration::from_secs(1)) {
    ///             println!("polling {}", std::str::from_utf8(task.payload())?);
    ///         }
    ///         Ok(())
    ///     })
    ///     .start()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn function(
        mut self,
        name: &str,
        function: impl Fn(&TaskContext) -> Result<(), Box<dyn std::error::Error>> + Send + Sync + 'static,
    ) -> Self {
        self.functions.retain(|(other, _)| other != name);
        self.functions.push((name.to_owned(), Arc::new(function)));
        self.start_tasks = Some(TaskManager::start);
        self
    }

    /// Lets this node run tasks in another way than as functions.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let temporary = tempfile::tempdir()?;
    /// # let dir = temporary.path();
    /// # use skep_worker::process::ProcessExecutor;
    /// let node = skep_embed::Node::builder(dir).executor(ProcessExecutor::external()).start()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn executor(mut self, executor: impl Executor + 'static) -> Self {
        self.options.executors.push(Arc::new(executor));
        self.start_tasks = Some(TaskManager::start);
        self
    }

    /// Starts the node. It returns once the node has read its log, or once an empty founder has begun to wait for the others.
    /// [`Node::wait_until_ready`] waits for a leader.
    ///
    /// # Errors
    /// [`Error::Start`], as for a port in use, a weak secret or a damaged directory.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let temporary = tempfile::tempdir()?;
    /// # let dir = temporary.path();
    /// let node = skep_embed::Node::builder(dir).start()?;
    /// assert!(skep_embed::Node::builder(dir).start().is_err(), "the directory is in use");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn start(self) -> Result<Node, Error> {
        let Self { mut config, mut options, is_listen_given, mistake, functions, start_tasks } = self;
        if let Some(mistake) = mistake {
            return Err(Error::Start(mistake));
        }
        let first_founder = options.founders.as_ref().and_then(|founders| founders.addresses()[0].rsplit_once(':'));
        if let (Some((_, port)), false) = (first_founder, is_listen_given) {
            config.listen = format!("0.0.0.0:{port}");
        }
        let is_founder = first_founder.is_some();
        let core = Core::new(&config).map_err(of_start)?;
        let mut tasks = Vec::new();
        for (name, function) in functions {
            let executor = FunctionExecutor::new(&name, function, Arc::downgrade(&core));
            tasks.push(executor.tasks());
            options.executors.push(Arc::new(executor));
        }
        core.functions.get_or_init(|| tasks);

        let starting = core.clone();
        let start = move || match lifecycle::start(config, options, start_tasks, &starting.monitors, None) {
            Ok(running) => starting.set_running(running),
            Err(error) => starting.fail(of_start(error)),
        };
        let starter = containment(Arc::downgrade(&core)).spawn("node-start", start);
        core.set_starter(starter.map_err(|error| of_start(internal(error)))?);

        let node = Node::of(core.clone());
        let has_begun = || {
            let waits_for_founders = is_founder && core.monitors.progress.has_waited();
            (core.shared().is_some() || core.end().is_some() || waits_for_founders).then_some(())
        };
        while core.monitors.changes.wait_for(Some(monotonic() + START_POLL_INTERVAL), has_begun).is_none() {}
        core.check_running().map(|()| node)
    }
}

fn containment(core: Weak<Core>) -> Containment {
    Containment::new(move |why| {
        if let Some(core) = core.upgrade() {
            core.fail(Error::Ended(End::Failed(why.to_owned())));
        }
    })
}

impl std::fmt::Debug for Builder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Builder").field("config", &self.config).finish_non_exhaustive()
    }
}

const START_POLL_INTERVAL: Duration = Duration::from_millis(20);
