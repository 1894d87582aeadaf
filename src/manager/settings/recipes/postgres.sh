# shellcheck shell=sh disable=SC2034 # The caller of `login` prints $why.

sql() { psql -XqAtw -v ON_ERROR_STOP=1 "$@"; }

login() {
    # While the official image runs its init scripts, its server listens only on a socket (docker-entrypoint.sh).
    # The fourth and fifth lines of postmaster.pid have the port and the socket's directory (src/include/utils/pidfile.h).
    pid_file=${PGDATA:-/var/lib/postgresql/data}/postmaster.pid
    port=$(sed -n 4p "$pid_file" 2>/dev/null)
    socket=$(sed -n 5p "$pid_file" 2>/dev/null)
    user=$(setting POSTGRES_USER)
    password=$(setting POSTGRES_PASSWORD)
    export PGPORT="${port:-${PGPORT:-5432}}" PGUSER="${user:-postgres}" PGPASSWORD="${password:-${PGPASSWORD:-}}"
    export PGCONNECT_TIMEOUT=10 PGDATABASE=template1 PGHOST
    why=$(pg_isready -h 127.0.0.1 2>&1)
    # The code 1 means that a server is there, and rejects connections (pg_isready's manual).
    case $? in
    0) ;;
    1) return 1 ;;
    *) return "$NO_SERVER" ;;
    esac
    # The socket comes first. It needs no password, and a dump may bring another one.
    for PGHOST in "${socket:-/var/run/postgresql}" 127.0.0.1; do
        for PGUSER in "${user:-postgres}" postgres; do
            for PGDATABASE in postgres template1; do
                answer=$(sql -c 'show is_superuser' 2>&1)
                [ "$answer" != on ] || return 0
                [ "$answer" != off ] || answer="$PGUSER is no superuser"
                [ "$PGUSER $PGDATABASE" != "${user:-postgres} postgres" ] || why=$answer
            done
        done
    done
    return 1
}

is_standby() { [ "$(sql -c 'select pg_is_in_recovery()')" = t ]; }

# Without a limit, a dump would wait for ever behind a stuck client, and keep the deploy of its fix waiting too.
dump() { pg_dumpall -w --clean --if-exists --lock-wait-timeout=600000; }

# shellcheck disable=SC2016 # The dollars are for sed and PostgreSQL.
load() {
    # The dump makes a database read-only again before it fills it. A client's own setting wins over that.
    export PGOPTIONS='-c default_transaction_read_only=off'
    # An attempt that has failed may have dropped this database, to which the dump expects to be connected.
    [ "$PGDATABASE" = postgres ] || sql -c 'create database postgres' || exit 1
    PGDATABASE=postgres
    # The dump drops each database first, which fails for a template such as that of PostGIS. It marks them again.
    sql -c "update pg_database set datistemplate = false where datname not in ('template0', 'template1')" || exit 1
    # The roles that the image has created stay, and the dump alters them. A database cannot be dropped while a worker
    # such as pg_cron's is connected to it. Such a worker starts again by itself.
    end_sessions='SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datid > 0 AND pid <> pg_backend_pid();'
    load_whole '/^-- PostgreSQL database cluster/' '1,/^\\connect /{
        /^DROP ROLE /d
        s/^CREATE ROLE .*;$/DO $skep$BEGIN & EXCEPTION WHEN duplicate_object THEN END$skep$;/
        s/^DROP DATABASE /'"$end_sessions"' &/
    }
    /^COPY .* FROM stdin;$/,/^\\\.$/b
    s/^DROP DATABASE \(IF EXISTS \)\{0,1\}postgres;$/'"$end_sessions"' &/' sql
}

# Leaves out unlogged tables, which a crash empties, and the tables of extensions, which a dump does not fill.
count() {
    export PGOPTIONS='-c lock_timeout=2s -c statement_timeout=1min'
    databases=$(sql -c 'select datname from pg_database where datallowconn and not datistemplate') || exit 1
    # A table that is locked or dropped meanwhile is passed over, with an error message.
    printf '%s\n' "$databases" | while IFS= read -r PGDATABASE; do
        printf '%s\n' "
            select format('select %L || count(*) from (select from only %I.%I limit $ROW_LIMIT) bounded',
                encode(convert_to(current_database(), 'UTF8'), 'hex') || ':' ||
                encode(convert_to(nspname || '.' || relname, 'UTF8'), 'hex') || ':', nspname, relname)
            from pg_class c join pg_namespace n on n.oid = relnamespace
            where relkind = 'r' and relpersistence = 'p' and nspname !~ '^pg_' and nspname <> 'information_schema'
                and not exists (select from pg_depend where classid = c.tableoid and objid = c.oid and deptype = 'e')
            \\gexec" | sql -v ON_ERROR_STOP=0 || exit 1
    done
}
