/** Defines `headrace migrate`, which creates the tables that Headrace needs for transactions across several databases. */
import { type Command, Option } from 'commander'
import { wrapAction } from '../shell/subcommand-runner.ts'
import { exitCodesHelp } from '../shell/exit-codes.ts'
import type { MigrateFlags } from './migration.ts'
import type { ReleaseFlags } from './release-database-ownership.ts'
import { collectValues, urlOption } from '../shell/database-arguments.ts'

const help = `
For each PostgreSQL and MySQL database of the app, this command:
  1. creates or upgrades Headrace's tables,
  2. runs the schema that the app defines for that database,
  3. checks the settings, privileges and version for problems that would make
     the app fail later.
A second run changes nothing. SQLite files are skipped, because the app creates
their tables at startup.

If the app names a PostgreSQL database as home, and its home is still a file in
the data directory, this command also moves home there. Stop the app first. If
the move is interrupted, run the command again. --check and --only report a
pending move, and do not run it. See docs/operate/moving-home.md.

If the app has partitions, this command migrates every shard, creates or checks
the layout, and creates or upgrades the schema of each partition. Partitions get
the privileges that are granted on the tables in the schema headrace, so migrate
again after a GRANT. For shards, repeat --url for each shard, in the order of
urls. --print and --schema cannot be used with partitions.

In PostgreSQL, new tables go into the schema headrace, or the schema set by the
headraceSchema option. Existing tables stay where they are until you pass
--schema, which moves them in one transaction, together with the queue and lock
tables. Stop the nodes first. In MySQL, --schema moves the tables to the
database set by headraceSchema.

Migration needs an account that can create tables. The app needs far fewer
privileges (see docs/engines/postgres.md and docs/engines/mysql.md). Migrate
with the privileged account, then run --check, which changes nothing, with the
app's account.

Other users of the machine can see a password on the command line, but not in
the environment. --url stock=env:ADMIN_URL reads the URL from that variable.
If a --url has no password, PGPASSWORD or MYSQL_PWD is used.

Examples:
  headrace migrate app.ts
  STOCK_URL=postgres://admin@db/shop headrace migrate app.ts
  headrace migrate app.ts --url stock=postgres://admin@db/shop
  headrace migrate app.ts --url stock=env:ADMIN_URL
  headrace migrate app.ts --check          with the app's account
  headrace migrate app.ts --data /var/lib/shop
  headrace migrate app.ts --schema headrace
  headrace migrate app.ts --print --only stock >stock.sql
  headrace migrate --url stock=postgres://db/shop --url wallet=mysql://db/wallet

A database belongs to the home of the app that first wrote to it. Home is the
SQLite file or PostgreSQL database that records the decisions. If home is
permanently lost, --release lets the next home take over the database. The new
home has none of the earlier ids, so a resent command is applied again.

If Headrace's tables were dropped from a home, the app and this command refuse
that home. --start-over continues with empty tables, in SQLite files too. It
leaves intact homes alone.

Exits with code 1 if something must be fixed, and with code 3 if a database was
unreachable.
${exitCodesHelp}`

export function addMigrate(program: Command): void {
  program
    .command('migrate')
    .description("create or upgrade Headrace's tables in an app's databases, and check the databases")
    .argument('[app]', 'the app file, such as app.ts, or a file that exports databases')
    .addOption(urlOption())
    .option('--only <name>', 'only this database; may be repeated', collectValues)
    .option('--data <folder>', "the app's data directory, or its home file (default: the app's setting, or ./data)")
    .option('--print', 'print the SQL without connecting or changing anything')
    .option('--check', 'run only the checks, and change nothing')
    .addOption(new Option('--schema <name>', "move Headrace's tables to this schema").conflicts(['check', 'print', 'release']))
    .addOption(
      new Option('--release', 'let another home take over the databases; use only if their home is permanently lost').conflicts([
        'check',
        'print',
      ]),
    )
    .addOption(
      new Option('--start-over', "accept the loss of Headrace's tables that were dropped").conflicts(['check', 'print', 'release']),
    )
    .option('--yes', 'with --release or --start-over: skip the confirmation prompt')
    .option('--json', 'print the changes and findings as one JSON object')
    .addHelpText('after', help)
    .action(
      wrapAction<MigrateFlags & ReleaseFlags>(async ({ terminal, options, args: [file] }) =>
        options.release === true
          ? (await import('./release-database-ownership.ts')).releaseDatabases(terminal, options, file)
          : (await import('./migration.ts')).migrate(terminal, options, file),
      ),
    )
}
