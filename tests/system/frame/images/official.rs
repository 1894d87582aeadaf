//! The official images of databases, or real servers behind entry scripts that behave as theirs do.
//!
//! Such a script creates the database on an empty volume from the image's variables, and runs the files in
//! `/docker-entrypoint-initdb.d` on a server without a network. Only then does it start the real server.
//!
//! With `SKEP_TEST_OFFICIAL_IMAGES=1`, skopeo fetches the images themselves from Docker Hub.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;

use super::{Image, output};
use crate::frame::Host;
use crate::needs;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Official {
    Postgres,
    MariaDb,
    Mysql,
    Redis,
    Valkey,
}

impl Official {
    /// Returns the name by which a Compose file asks for the image.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Postgres => "postgres:17",
            Self::MariaDb => "mariadb:11",
            Self::Mysql => "mysql:8",
            Self::Redis => "redis:8",
            Self::Valkey => "valkey/valkey:8",
        }
    }

    /// Pushes the image to the swarm of `manager`. Returns `None` if the machine lacks a program.
    pub fn push(self, manager: &Host) -> Option<()> {
        let name = self.name();
        if std::env::var_os("SKEP_TEST_OFFICIAL_IMAGES").is_none_or(|value| value.is_empty()) {
            let image = self.stand_in()?;
            manager.skep(&format!("image push -q {}", image.archive(name))).ok();
            return Some(());
        }
        let archive = needs::tool("skopeo").then(|| manager.path().join("official.tar"))?;
        let target = format!("docker-archive:{}:{name}", archive.display());
        output(Command::new("skopeo").args(["copy", "-q", &format!("docker://{name}"), &target]));
        manager.sh("skep image push -q official.tar; rm official.tar").ok();
        Some(())
    }

    fn stand_in(self) -> Option<Image> {
        let (image, server, directory, entry) = match self {
            Self::Postgres => {
                let image = Image::busybox()?;
                image.add_postgres(&["pg_ctl", "pg_dump", "pg_dumpall"], &[])?;
                image.create_dir("/var/run/postgresql", 0o1777);
                (image, "postgres", "/var/lib/postgresql/data", POSTGRES.to_owned())
            }
            Self::MariaDb => {
                let install =
                    "/usr/bin/mariadb-install-db --auth-root-authentication-method=normal --skip-test-db --force";
                let entry = format!("client=mariadb install='{install}' small=--innodb-log-file-size=8M\n{MYSQL}");
                (Image::mariadb()?, "mariadbd", "/var/lib/mysql", entry)
            }
            Self::Mysql => {
                let settings =
                    "client=mysql install='mysqld --initialize-insecure' small=--innodb-redo-log-capacity=8M";
                let image = of_conda(&["mysqld", "mysql", "mysqldump"])?;
                (image, "mysqld", "/var/lib/mysql", format!("{settings}\n{MYSQL}"))
            }
            Self::Redis => (Image::redis()?, "redis-server", "/data", REDIS.to_owned()),
            Self::Valkey => (of_conda(&["valkey-server", "valkey-cli"])?, "valkey-server", "/data", REDIS.to_owned()),
        };
        image.write("/entry", format!("server={server}\n{entry}"));
        let stop_signal = if self == Self::Postgres { "SIGINT" } else { "SIGTERM" };
        let config = json!({"Entrypoint": ["sh", "-e", "/entry"], "Cmd": [server], "StopSignal": stop_signal});
        Some(Image { config, ..image }.with_volume(directory))
    }
}

/// Returns an image with programs that Debian lacks. `.ci/run --all` installs them from conda-forge.
fn of_conda(programs: &[&str]) -> Option<Image> {
    let bin = std::env::var_os("SKEP_TEST_DATABASES").map(|prefix| PathBuf::from(prefix).join("bin"));
    let bin = bin.filter(|bin| programs.iter().all(|name| bin.join(name).exists()));
    needs::condition(bin.is_some(), "mysql-server, mysql-client and valkey-server in SKEP_TEST_DATABASES");
    let image = Image::busybox()?;
    // These programs find their libraries beside themselves, through /proc/self/exe.
    let prefix = bin?.parent()?.canonicalize().unwrap();
    for name in programs {
        image.add_program(&prefix.join("bin").join(name));
    }
    image.add(Path::new("/usr/bin/true"));
    Some(image)
}

const POSTGRES: &str = r#"
    export PGDATA=/var/lib/postgresql/data
    if [ "$(id -u)" = 0 ]; then
        mkdir -p $PGDATA; chown postgres $PGDATA; chmod 700 $PGDATA
        exec su -p -s /bin/sh postgres -c 'exec sh -e /entry "$@"' -- sh "$@"
    fi
    if [ ! -s $PGDATA/PG_VERSION ]; then
        export PGUSER="${POSTGRES_USER:-postgres}" PGPASSWORD="${POSTGRES_PASSWORD:-$(cat "$POSTGRES_PASSWORD_FILE")}"
        printf %s "$PGPASSWORD" | initdb -N -U "$PGUSER" --pwfile /proc/self/fd/0 $POSTGRES_INITDB_ARGS
        echo 'host all all all scram-sha-256' >>$PGDATA/pg_hba.conf
        pg_ctl -w -o "-c listen_addresses=''" start
        export PGDATABASE="${POSTGRES_DB:-$PGUSER}"
        [ "$PGDATABASE" = postgres ] || psql -d postgres -c "create database \"$PGDATABASE\""
        for file in /docker-entrypoint-initdb.d/*; do
            case $file in *.sh) . "$file" ;; *.sql) psql -v ON_ERROR_STOP=1 -f "$file" ;; esac
        done
        pg_ctl -w -m fast stop
    fi
    exec "$@" -i"#;
const MYSQL: &str = r#"
    mkdir -p /run/mysqld
    flags="--datadir=/var/lib/mysql --user=root --skip-name-resolve $small"
    if [ ! -d /var/lib/mysql/mysql ]; then
        $install $flags
        $server $flags --skip-networking &
        until $client -uroot -e 'do 0'; do sleep 0.5; done
        root=${MYSQL_ROOT_PASSWORD:-$(cat "${MYSQL_ROOT_PASSWORD_FILE:-/proc/sys/kernel/random/uuid}")}
        $client -uroot -e "create database $MYSQL_DATABASE; drop user if exists root@'127.0.0.1', root@'::1';
            create user root@'%' identified by '$root', '$MYSQL_USER'@'%' identified by '$MYSQL_PASSWORD';
            grant all on *.* to root@'%' with grant option; grant all on $MYSQL_DATABASE.* to '$MYSQL_USER'@'%';
            alter user root@localhost identified by '$root'"
        for file in /docker-entrypoint-initdb.d/*; do
            case $file in *.sh) . "$file" ;; *.sql) MYSQL_PWD=$root $client -uroot "$MYSQL_DATABASE" <"$file" ;; esac
        done
        kill $!; wait
    fi
    exec "$@" $flags"#;
const REDIS: &str = r#"
    cd /data
    case $1 in -*) set -- $server "$@" ;; esac
    exec "$@""#;
