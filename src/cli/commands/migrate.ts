/** `headrace migrate`: makes the tables that transactions over several databases need. */
import { type Command, Option } from 'commander'
import { act } from '../action.ts'
import { exitCodesHelp } from '../exit.ts'
import type { MigrateFlags } from '../migration.ts'
import type { ReleaseFlags } from '../release.ts'
import { gathered, urlOption } from '../participants.ts'

const help = `
Makes or upgrades Headrace's tables in each PostgreSQL and MySQL database of
the app, runs the schema that the app gives for it, and then looks at what
would fail later: settings, rights, version. A second run changes nothing.
SQLite files are left out: the app makes their tables when it starts.

In PostgreSQL new tables go into the schema headrace, or the one that the option
headraceSchema names. Tables that exist stay where they are until --schema moves
them, in one transaction, with those of the queue and of locks. Stop the nodes
first. In MySQL --schema moves them to the database that headraceSchema names.

It needs an account that may create tables; the app itself needs much less
(docs/postgres.md and docs/mysql.md list the rights). Migrate with the one, then
look with the other: --check changes nothing.

A password on a command line can be seen by others on the machine; one in the
environment cannot. --url stock=env:ADMIN_URL takes the url from that variable.
A url of --url without a password gets that of PGPASSWORD or MYSQL_PWD.

Examples:
  headrace migrate app.ts
  STOCK_URL=postgres://admin@db/shop headrace migrate app.ts
  headrace migrate app.ts --url stock=postgres://admin@db/shop
  headrace migrate app.ts --url stock=env:ADMIN_URL
  headrace migrate app.ts --check          as the account of the app
  headrace migrate app.ts --schema headrace
  headrace migrate app.ts --print --only stock >stock.sql
  headrace migrate --url stock=postgres://db/shop --url wallet=mysql://db/wallet

A database belongs to the home of the app that first wrote to it: the SQLite file
that knows what was decided. When that file is gone for good, --release lets the
next home have the database. That home knows no earlier id: a command that is
sent again is applied again.

Exit code 1 when something must be put right, 3 when a database was not reached.
${exitCodesHelp}`

export function addMigrate(program: Command): void {
  program
    .command('migrate')
    .description("make or upgrade Headrace's tables in the databases of an app, and check them")
    .argument('[app]', 'the file of the app, such as app.ts; or one that exports databases')
    .addOption(urlOption())
    .option('--only <name>', 'only this database; may be given several times', gathered)
    .option('--print', 'show the SQL and change nothing; connects to nothing')
    .option('--check', 'only check; changes nothing')
    .addOption(new Option('--schema <name>', "move Headrace's tables to this schema").conflicts(['check', 'print', 'release']))
    .addOption(
      new Option('--release', 'let another home take the databases; only when theirs is gone for good').conflicts(['check', 'print']),
    )
    .option('--yes', 'with --release: do it without being asked')
    .option('--json', 'what was done and found, as one JSON object')
    .addHelpText('after', help)
    .action(
      act<MigrateFlags & ReleaseFlags>(async ({ terminal, options, words: [file] }) =>
        options.release === true
          ? (await import('../release.ts')).release(terminal, options, file)
          : (await import('../migration.ts')).migrate(terminal, options, file),
      ),
    )
}
