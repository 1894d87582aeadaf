//! The project that a life deploys, and its versions. The directory `files` has its sources.

use crate::frame::{Host, Lan, REGISTRY, quote};

/// Everything that a deploy can change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    pub code: usize,
    pub quirk: Quirk,
    /// A variable of the services that run the code.
    pub variable: usize,
    /// A variable of every service.
    pub shared: usize,
    /// The tag of the database's image.
    pub database: u8,
}

/// What is unusual about a version of the code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quirk {
    None,
    /// `web` converts its uploads for longer than its health check allows, and then works.
    MigratesSlowly,
    MigrationFails,
    /// The former `web` fails on the migrated database, and the new `api` crashes.
    BreaksFormerWeb,
    Crashes(&'static str),
    /// The service passes its health check, but its route cannot reach it.
    ListensElsewhere(&'static str),
    /// The service passes its health check, but answers every page with 500.
    AnswersErrors(&'static str),
}

impl Quirk {
    pub fn broken_service(self) -> Option<&'static str> {
        match self {
            Self::None | Self::MigratesSlowly => None,
            Self::MigrationFails => Some("migrate"),
            Self::BreaksFormerWeb => Some("api"),
            Self::Crashes(service) | Self::ListensElsewhere(service) | Self::AnswersErrors(service) => Some(service),
        }
    }
}

impl Version {
    pub const FIRST: Self = Self { code: 0, quirk: Quirk::None, variable: 0, shared: 0, database: 1 };

    pub fn has_working_code(self) -> bool {
        self.quirk.broken_service().is_none()
    }

    /// Returns the commands that put this version into the checkout in the working directory.
    pub fn edit(self) -> String {
        let Self { code, variable, shared, database, .. } = self;
        let quirk = match self.quirk {
            Quirk::None => "none".to_owned(),
            Quirk::MigratesSlowly => "web-migrates-slowly".to_owned(),
            Quirk::MigrationFails => "migration-fails".to_owned(),
            Quirk::BreaksFormerWeb => "breaks-former-web".to_owned(),
            Quirk::Crashes(service) => format!("{service}-crashes"),
            Quirk::ListensElsewhere(service) => format!("{service}-listens-elsewhere"),
            Quirk::AnswersErrors(service) => format!("{service}-answers-errors"),
        };
        format!(
            "echo CODE={code} QUIRK={quirk} >app/release; \
             printf '%s\\n' VARIABLE={variable} SHARED={shared} DATABASE={database} >.env"
        )
    }

    /// Returns a URL for each service, and what it answers while this version runs.
    pub fn answers(self) -> [(&'static str, String); 4] {
        let Self { code, variable, shared, database, .. } = self;
        let application = format!("code={code} variable={variable} shared={shared}");
        [
            ("web.internal/cgi-bin/version", application.clone()),
            ("api.internal/cgi-bin/version", application),
            ("web.internal/cgi-bin/ask/db?version", format!("image={database} shared={shared}")),
            ("web.internal/cgi-bin/ask/queue?version", format!("image=1 shared={shared}")),
        ]
    }
}

/// Pushes the images, starts the store to which the jobs report, and gives the laptop its checkouts.
pub fn install(lan: &Lan, laptop: &Host) {
    let files = quote(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/life/files"));
    let push = quote(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/push-image"));
    let image = format!(
        "mkdir -p image/bin; cp \"$(command -v busybox)\" image/bin; chroot image /bin/busybox --install -s /bin
         cp -r {files}/store image; cp {files}/cgi.sh image/store"
    );
    lan.outside.sh(&image).ok();
    for (tag, volume, data) in [(1, "/data", "/data"), (2, "/data", "/data"), (MOVED_VOLUME, "", "/3/main")] {
        let config = format!(r#"'"Cmd":["/store/start"],"Volumes":{{"/var/lib/store{volume}":{{}}}}'"#);
        let variables = format!("TAG={tag} DATA=/var/lib/store{data}");
        lan.outside.sh(&format!("IMAGE_CONFIG={config} {push} http://{REGISTRY} store:{tag} image {variables}")).ok();
    }
    lan.outside.spawn("jobs", "env DATA=$PWD/jobs image/store/start");

    for checkout in CHECKOUTS.into_iter().chain([PREVIEW_CHECKOUT]) {
        let copy = format!(
            "mkdir -p {checkout}; cd {checkout}; cp -r {files}/shop/. .; cp {files}/cgi.sh app
             sed -i s/MONTH/$(date -d '6 months' +%-m)/ compose.yaml"
        );
        laptop.sh(&copy).ok();
    }
    laptop.sh(&format!("cp -r {files}/gallery /srv")).ok();
}

/// Returns the time of each run of a job, in seconds since 1970.
pub fn runs(lan: &Lan, job: &str) -> Vec<u64> {
    let text = std::fs::read_to_string(lan.outside.path().join("jobs").join(job)).unwrap_or_default();
    text.lines().map(|line| line.parse().unwrap()).collect()
}

/// The services that always run.
pub const SERVERS: [&str; 4] = ["web", "api", "db", "queue"];
/// The services without which `web` answers with 500.
pub const STORES: [&str; 2] = ["db", "queue"];
/// The sites that have visitors, each with its service.
pub const SITES: [(&str, &str); 2] = [("web.internal", "web"), ("api.internal", "api")];
/// The places in which `web` stores a row, each with the service that mounts it.
pub const PLACES: [(&str, &str); 3] = [("uploads", "web"), ("db", "db"), ("queue", "queue")];
/// No node has these directories of the laptop.
pub const CHECKOUTS: [&str; 2] = ["/srv/first/shop", "/srv/second/shop"];
/// The checkout from which CI deploys previews.
pub const PREVIEW_CHECKOUT: &str = "/srv/preview/shop";
/// The database with this tag keeps its data in another `VOLUME`, as PostgreSQL 18 does.
pub const MOVED_VOLUME: u8 = 3;
/// The interval of the job `report` in `compose.yaml`.
pub const REPORT_INTERVAL_S: u64 = 120;
