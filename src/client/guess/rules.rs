//! The table that maps what users of other tools type to the equivalent client command.
//! `client::guess` uses it to print a hint after a wrong command line.
//!
//! Each rule has the form `PATTERN => COMMAND # NOTE`; `common::util::guess` describes the syntax,
//! and `guess::kinds` the placeholders in braces. A rule must not match a command line that already
//! works. Its result may be a line that a later step rewrites again, such as `backups schedule`.
//! The pseudo-option `->` represents the shell's `>`.

pub(super) const RULES: &str = r#"
Options of the connection.

-h={unknown}                                => -H={unknown}
--url|--uri|--server|--addr|--address|--endpoints|--connect|--hostname={host} => -H={host}
--password|-W                               => # On a terminal, -u NAME asks for the password.
--tls|--ssl|--https                         => -s=https
--cacert|--ca|--ca-file|--tls-ca|--ssl-ca={any} => -c={any}
--cert|--tls-cert|--ssl-cert={any}          => -d={any}
--key|--tls-key|--ssl-key={any} -d|--client-cert={other} => -d={other} -k={any}
--skip-verify|--tls-skip-verify|--insecure-skip-tls-verify|--no-check-certificate => -i
-D|--db|--dbname|--database={name}          => # A cluster has one database.
{host}                                      => -H={host}
connect|login|open|use {host}               => -H={host}

SQL, or a file, in place of a command.

. -c|-e|--command|--execute|--eval|--sql|--query={sql} => {sql}
{db} -c|-e|--command|--execute|--eval|--sql|--query={sql} => {db} {sql}
. -c|-e|--command|--execute|--eval={words}  => {words}
. -f|--file|--init={script}                 => script {script}
{db} {read}         => query {read} # To ask the node, which needs no file:
                    => query --in={db} {read} # To read that file:
{db} .              => shell # To open the node's database, which needs no file:
                    => restore {db} # To move the file in:
{db}                => # This goes to the node's database, and not to that file.
{read}              => query {read}
{sql}               => execute {sql}
{script}            => script {script}
{words}             => {words}
select|with|explain|pragma {rest}           => "{1} {rest}"
create|drop|alter table|index|view|trigger|unique|virtual {rest} => "{1} {2} {rest}"
insert|replace|delete into|from {rest}      => "{1} {2} {rest}"
update {name} set {rest}                    => "{1} {2} {3} {rest}"
sql|exec|run|eval|cli|repl|console|interactive|connect|open . !-c|-e|-f|--file|--command|--sql|--query => shell
sql|exec|run|eval|shell -c|-e|--command|--sql|--query={sql} => {sql}
sql|exec|run|eval|shell|query|execute -f|--file={script} => script {script}
sql|exec|run|eval|shell|query|execute|read|source|apply|migrate|load|import {script} => script {script}
sql|exec|run|eval|shell {sql}               => {sql}
query|execute -c|-e|--command|--sql|--query={sql} => {1} {sql}
query|execute {words}                       => {words}
query {db} {read}                           => query --in={db} {read}
execute {db} .                              => restore {db} # To load that SQLite file:
query --db|--database|--file|--backup|--from={db} => query --in={db}
read|source|apply|migrate -f|--file={any}   => script {any}
read|source|apply|migrate .                 => script FILE
vacuum|compact|defrag|shrink ..             => execute VACUUM
analyze|optimize ..                         => execute ANALYZE
reindex ..                                  => execute REINDEX
count|rows {name} .                         => query "SELECT count(*) FROM {name}"
cat|head {name} .                           => query "SELECT * FROM {name} LIMIT 20"

A verb before its noun.

help tls|ssl|https|certificates|auth|security|permissions|passwords|password => help users
help schedule|scheduling|cron|retention|s3  => help targets
help pitr|past|time-travel                  => help archive
help replication|ha|raft|nodes|join|failover => help cluster
help encryption|encrypt                     => help offsite
help server|config|configuration|options    => help flags
help size|sizes|du                          => tables --help
help sql                                    => help sqlite
help {page} {rest}                          => help {page}
help {unknown}                              => {unknown} --help
{command} help .                            => {command} --help
show create table {name}                    => schema {name}
list|ls|show|get|print|display|view|db|database . => tables
list|ls|show|get|print|display|view|db|database =>
create|add|new|make user|users              => users add
drop|delete|remove|rm|del user|users        => users remove
delete|remove|rm|del node|member|peer       => remove
create|take|make|new|run backup|snapshot    => backup
add|remove target|backup|backups            => backups {1}
create|generate|new key                     => keygen
change|set|reset password                   => users password

Tables, and their sizes.

size|sizes|du|df|usage|space|disk|largest|dbinfo|dbsize|\dt+|\l+ .. => query "SELECT tbl_name, sum(pgsize) AS bytes FROM dbstat JOIN sqlite_schema USING (name) GROUP BY 1 ORDER BY 2 DESC" # The command status has the size of the whole database. For each table, with its indexes:
tables|table size|sizes|largest ..          => size
tables -l|-S|--size|--sizes|--long|--verbose|--bytes|--stats|--largest|--by-size .. => size
tables --sort|--sort-by|--order={any} ..    => size
status|info size|sizes|disk|tables ..       => size
describe|desc|columns|fields|structure|ddl|\d|\d+ table|from => schema
describe|desc|columns|fields|structure|ddl|\d|\d+|fullschema|schemas => schema
indexes|indices|\di ..                      => query "SELECT name, tbl_name FROM sqlite_schema WHERE type = 'index'"
\dt|databases|\l|keys ..                    => tables
table|tables list|ls .                      => tables
table|tables describe|show|info {name}      => schema {name}
table|tables {name}                         => schema {name}
tables --json                               => tables -f=json
tables --csv                                => tables -f=csv
tables -f|--format|-o|--output={format}     => query "SELECT name FROM sqlite_schema WHERE type = 'table'" -f={format}
schema|dump -t|--table|--tables={names}     => {1} {names}

Rows out of files and into them.

export|dump -t|--table={name}               => {1} {name}
export -o|--output|--file|--out|--to={any}  => export {any}
dump -o|--output={rows}                     => export {rows}
export|dump --csv                           => export --format=csv
export|dump {name} --json                   => export {name} --format=json
export {name} {rows}                        => query "SELECT * FROM {name}" ->={rows} --as={rows:ending}
export {rows} {name}                        => export {name} {rows}
export {read} {rows}                        => query {read} ->={rows} --as={rows:ending}
export {rows} .                             => query "SELECT * FROM {rows:stem}" ->={rows} --as={rows:ending}
export|dump {name} -f|--format={format}     => query "SELECT * FROM {name}" -f={format}
export|dump . -f|--format={format}          => query "SELECT * FROM TABLE" -f={format}
export {read}                               => query {read} --as=csv
export|dump {db}                            => backup {db}
export|dump {script}                        => dump -o={script}
export|dump {name} {script}                 => dump {name} -o={script}
dump {name} {rows}                          => export {name} {rows}
export {name} .                             => query "SELECT * FROM {name}" --as=csv # For CSV:
                                            => dump {name} # For SQL text:
export .                                    => dump # For SQL text:
                                            => backup FILE # For a SQLite file:
                                            => query "SELECT * FROM TABLE" -f=csv # For a table as CSV:
export {any} ..                             => query "SELECT * FROM TABLE" -f=csv # For a table as CSV:
dump --schema|--schema-only|--no-data       => schema
load|import|copy|\copy -f|--file|--from|--input={file} => {1} {file}
load|import|copy|\copy {any} --table|--into|-t={name} => import {any} {name}
load|import|copy|\copy {name} {rows}        => import {rows} {name}
restore {config} .                          => restore --from={config}
load|copy|\copy|restore {rows}              => import {rows}
import {rows} .                             => import {rows} {rows:stem} --create
import {db} .                               => restore {db} --table=TABLE # To take one table of that file:
                                            => restore {db} # To take all of it:
import {db} {name} .                        => restore {db} --table={name}
import --csv|--header|--headers             => import
import --json|--jsonl                       => import
import --format={format}                    => import
import --create-table                       => import --create
import --delimiter|--sep={any}              => import --separator={any}

Scheduled backups.

schedule|cron backup|backups|add|set        => backups schedule
schedule|cron|autobackup                    => backups schedule
nightly|daily|hourly|weekly backup|backups  => backups schedule --cron={1}
backup|backups schedule|add|create|set --daily|--nightly => backups schedule --cron=nightly
backup|backups --daily|--nightly            => backups schedule --cron=nightly
backups schedule {target} --cron={when}     => backups add {target}{when}
backup|backups add|create|set|schedule --schedule|--every|--interval|--time|--at={when} => backups schedule --cron={when}
backup|backups --schedule|--every|--interval={when} => backups schedule --cron={when}
backup|backups add|create|set --cron={when} => backups schedule --cron={when}
backup|backups schedule {when} !--cron      => backups schedule --cron={when}
backup|backups schedule --cron={when} {when} => backups schedule --cron={when}
backup|backups schedule {target} {when} !--cron => backups schedule {3} --cron={when}
backup|backups schedule add|set|create      => backups schedule
backup schedule|cron                        => backups schedule
backups schedule|add -o|--output|--to|--dest|--destination|--dir|--target|--url|--path|--from={location} => backups {2} {location}
backups schedule !--cron                    => backups schedule --cron=nightly
backups schedule . --cron={when}            => backups add file:///DIRECTORY?{when} # The schedule is in UTC. An s3:// or gs:// URL works too.
backup --cron={when}                        => backups schedule --cron={when}
backups {when}                              => backups schedule {2}
backups {location} --cron={when}            => backups schedule {location} --cron={when}
backups . --cron={when}                     => backups schedule --cron={when}
backups add {folder}                        => backups add file://{folder}
backups add --keep={number}                 => backups add --keep={number}d # --keep takes a duration here.
backups --retention|--retain={any}          => backups --keep={any}
backup|backups|replicate {url}              => backups add {url} # To send every write there from now on:
backup -o|--output={url}                    => backup {url}
backup -o|--output={existing}               => backup {existing}
backup {existing}   => backup {existing}/app-%Y%m%d.db # For one backup:
                    => backups add file://{existing} # To send every write there from now on:
replicate                                   => backups add
target|targets|remote|remotes add|remove    => backups {2}
target|targets|remote|remotes ..            => backups targets

Backups in files, and their checks.

backup|backups|snapshot verify|check|test|validate => verify
backup|backups|snapshot restore|load        => restore
backup|backups|snapshot prune|forget|clean|cleanup|expire => prune
backup|backups|snapshot create|save|take|make|new|to {file} => backup {file}
backup create|save|take|make|new|run .      => backup FILE
backup|snapshot list|ls|status|show .       => backups
backup add|remove {any}                     => backups {2} {any}
backup now|sync|targets .                   => backups {2}
backups ls|show|status|info                 => backups
backups rm|delete|del                       => backups remove
backups run|create|take|trigger|start .     => backups now
backups|snapshot {db}                       => backup {db}
snapshots|generations|timelines ..          => backups
save|bgsave|clone|copy|cp {file}            => backup {file}
save|bgsave .                               => backup FILE
sync|flush .                                => backups sync
forget|gc|cleanup|clean|expire .            => prune
backup|dump|keygen|restore --out|--into|--to|--dest|--destination|--target={any} => {1} -o={any}
backup|dump|keygen --file|--path={any}      => {1} -o={any}
backup|dump -f={file}                       => {1} -o={file}
backup -f|--format={any}                    => backup --fmt={any}
backup --sql                                => backup --fmt=sql
backup|dump -z|--gzip|--gz                  => {1} --compress
backup --incremental                        => backup --delta
backup --verify|--check                     => backup # Every backup is verified.
backup|dump --encrypt|--encrypted !--recipient => {1} --recipient=KEY # The command keygen makes a KEY.
backup|dump --key|--encrypt-to|--public-key={any} => {1} --recipient={any}
backup --keep-last|--retain|--retention={number} => backup --keep={number}
backups add --keep-days|--days={number}     => backups add --keep={number}d
verify|check|validate|inspect|test -f|--file|--in={file} => verify {file}
verify|check|validate|inspect|test {url}    => verify --from={url}
verify|check|validate|inspect|test {config} => verify --from={config}
verify|check|validate {folder}              => verify --from=file://{folder}
check|validate|inspect|test|scrub {file}    => verify {file}
check|test backup|backups                   => verify
verify backup|backups|all|latest            => verify

The past.

rollback|rewind|recover|pitr|undo|revert|reset --to|--time|--timestamp|--at|--until={any} => restore --at={any}
rollback|rewind|recover|pitr|reset to       => {1}
rollback|rewind|undo {number}               => revert {number} # The number is that of an entry, which the command history shows.
rollback|rewind|recover|pitr|undo|revert|reset|restore {time} . => restore --at={time}
rollback|undo last                          => revert last
rollback|rewind|reset . => revert last # To revert your last write:
                        => restore --at="1 hour ago" # To restore the whole database to an earlier time:
                        => undo # To undo the last restore:
revert --keep-columns|--skip-rows           => revert --keep-later
revert --reset-columns|--drop-edits         => revert --overwrite
revert|restore --skip-statements|--keep-computed|--same-rows|--same-columns => {1} --assume-unaffected
revert --last                               => revert last
revert --entry|--id|--index={any}           => revert {any}
revert . !--help        => revert last # The command history lists the entries. For your last write:
recover|load|pitr                           => restore
restore latest .                            => restore --at=latest
restore {existing}                          => restore --from=file://{existing}
restore|verify|backups --from={existing}    => {1} --from=file://{existing}
restore {url}                               => restore --from={url}
restore -f|--file|--input|--in={file}       => restore {file}
restore --tables|-t={name}                  => restore --table={name}
restore|query --time|--timestamp|--as-of|--asof|--when|--date|--until|--point-in-time={any} => {1} --at={any}
restore|query --before={time}               => {1} --at={time}
restore|query --at={day} => {1} --at="{day} 00:00" # For the start of that day:
                         => {1} --at="{day} 23:59:59.999" # For its end:
history --since={day}                       => history --since="{day} 00:00"
history --after|--from-time|--last={time}   => history --since={time}
history --last|--tail|--lines|--count={number} => history -n={number}
history --search|--filter|--match={any}     => history --grep={any}
history -t={name}                           => history --table={name}
history {number}                            => history -n={number}
history list|ls|show                        => history
history {name}                              => history --table={name}
log|logs|audit|changes|changelog|events|journal|reflog|blame => history # For the writes; a node's own log goes to its standard error:
compare                                     => diff
diff {any} .                                => diff {any} live
tail|follow|subscribe|listen {read}         => watch {read}
watch {name} .                              => watch "SELECT * FROM {name}"

Nodes.

cluster|node|nodes|member|members|peers|endpoint|raft health|check => doctor
cluster|node|nodes|member|members|peers remove|rm|delete|del|kick|evict => remove
cluster|node|nodes|member|members|peers promote|demote|leader|stepdown => {2}
cluster init|create|bootstrap|setup ..      => help three-boxes
cluster|node|nodes|member|members|peers add|join .. => help cluster # A new node joins by its own flag -join. For the steps:
cluster|node|nodes|member|members|peers|endpoint list|ls|status|info|show|nodes|members => nodes --all
cluster|node|member|members|peers|replicas|topology|role . => nodes --all
status backup|backups|leader|users|settings => {2}
status health                               => doctor
status nodes|members|replication            => nodes --all
kick|evict|decommission|leave               => remove
leader transfer|move|set|change|stepdown    => stepdown
failover|switchover|handover|transfer|elect|resign|step-down|move-leader|transfer-leader|transfer-leadership => stepdown
stepdown|remove|promote|demote --to|--id|--node|--node-id={any} => {1} {any}
master|primary .                            => leader
health|healthcheck|healthy|diagnose|alarm|alarms .. => doctor
check|fsck|integrity|integrity-check|integrity_check .. => doctor # For all risks to the data:
                                            => scrub # To search the database for damage:
ping|wait|isready|readyz .                  => ready
ready --timeout={any}                       => ready --wait={any:seconds}
info|stats|stat|metrics|uptime|\conninfo    => status
top|processlist|activity|sessions|queries|running|connections|jobs .. => ps
cancel|terminate|abort                      => kill
kill query|session                          => kill
checkpoint                                  => snapshot
benchmark|perf                              => bench
stop|shutdown|restart|down ..               => help install # A node stops on Ctrl-C or SIGTERM, or by its service. For the services:
version ..                                  => --version # For this program:
                                            => status build # For the node:
-V                                          => --version

Users and settings.

user|account|accounts|acl|auth|\du|roles    => users
useradd|adduser|createuser                  => users add
userdel|deluser|dropuser                    => users remove
passwd|password|chpasswd                    => users password
token|tokens create|add|new                 => users token
token|tokens                                => users token
grant {perms} to {any}                      => users perms {any} {perms} # The list replaces all permissions of the user, so add those that it has.
grant {perms} {any}                         => grant {perms} to {any}
grant {any} {perms}                         => grant {perms} to {any}
grant|revoke|permissions|perms ..           => users perms NAME PERMS # The list replaces all permissions of the user.
users ls|show|get ..                        => users
users create|new                            => users add
users rm|delete|del|drop                    => users remove
users passwd|set-password|change-password|reset-password|reset => users password
users grant|revoke {any} ..                 => users perms {any} PERMS # Name all permissions that the user is to have.
users grant|revoke|permissions|set-perms|update|modify|edit => users perms # The list replaces all permissions of the user.
users add|password --password|--pass|--new-password={any} => users {2} --new-password-file=- # It asks for the password, or reads it from standard input.
users add|password|remove --name|--username={any} => users {2} {any}
users --permissions|--permission|--perm|--role|--roles|--grant|--privileges={any} => users --perms={any}
users --read-only|--readonly                => users --perms=query
users --admin                               => users --perms=all
users --perms={role}                        => users --perms={role}
users add|perms {any} {role}                => users {2} {any} {role}
users add|password {login}                  => users {2} {login} --new-password-file=- # It asks for the password, or reads it from standard input.
users add {any} {secret}                    => users add {any} --new-password-file=- # It asks for the password, or reads it from standard input.
users password {any} {other}                => users password {any} --new-password-file=- # It asks for the password, or reads it from standard input.
users add {any} . !--perms                  => users add {any} --perms=query,execute # For a user who reads and writes:
config|conf|configure|configuration|setting|options|variables => settings
set|unset                                   => settings {1}
settings set foreign-keys|foreign_keys {any} => settings set fk {any}
settings get|show|ls|view ..                => settings
settings reset|delete|rm|remove             => settings unset
settings set {pair} .                       => settings set {pair}
genkey|key|gen-key|generate-key ..          => keygen
completion                                  => completions
manual|docs|doc                             => help
{misspelt}                                  => {misspelt}

Options of other tools, for the commands that have ours.

--url|--uri|--server|--addr|--address|--endpoint|--endpoints|--hostname|--socket={any} => -H={any}
-U|--username|--login={any} !-u|--user      => -u={any}
--password|--pass|--passwd|--pwd={any} -u|--user={other} => -u={other:user}:PASSWORD
{any} -d={name} !-k|--client-key            => {any} # A cluster has one database.
{any} -p                                    => {any} # On a terminal, -u NAME asks for the password.
--password|--pass|--passwd|--pwd={any}      => -u=NAME:PASSWORD
query|execute|script|watch --as={any} -f|--format={other} => {1} -f={other}
query|execute|script|watch -o|--output|--out|--into={rows} => {1} ->={rows} --as={rows:ending}
-o|--output|--mode|--fmt|--output-format|--write-out|--as={format} => -f={format}
query|execute|script -o|--output|--out|--into={text} => {1} ->={text}
query|execute|script|watch -f|--format=column|box|markdown|pretty => {1} -f=table
-f|--format|-o|--output|--write-out=json    => --json
--json                                      => -f=json
--jsonl|--ndjson                            => -f=jsonl
--csv                                       => -f=csv
--tsv|--tabs                                => -f=tsv
--line                                      => -f=line
--header                                    => --headers
--no-header|--noheader|--tuples-only|--skip-column-names|--raw|--scalar|--plain !-f|--format => -f=list
--no-header|--noheader|--tuples-only|--skip-column-names => --no-headers
--param|--parameter|--arg|--bind|--value={any} => {any} # The values of the parameters follow the SQL.
--consistency={any}                         => --level={any}
--atomic|--tx|--single-transaction          => --transaction
--force|--confirm|--assume-yes|--no-confirm => --yes
-n|--dry|--preview|--check|--simulate       => --dry-run
-y|--yes|--force|--overwrite                => # This command does not ask.
--stored                                    => # Every format now prints the stored values, so remove --stored.
--verbose|--column|--box|--pretty|--human|--human-readable =>
status --all|--full                         => status --json
--timeout={any}                             => -t={any:seconds}
"#;
