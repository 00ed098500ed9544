/** Defines `headrace lock`, which lists the locks that have holders or waiters, and can forcibly release a lock. */
import { type Command, Option } from 'commander'
import { wrapAction } from '../shell/subcommand-runner.ts'
import { exitCodesHelp } from '../shell/exit-codes.ts'
import { integerParser } from '../shell/flags.ts'
import type { BreakFlags, ListFlags, LockFlags } from './actions.ts'

const help = `
--url is the location of the locks: redis://… (or rediss://), postgres://…,
etcd://…, or the path of the SQLite file. ls and show change nothing.

Breaking a lock grants it to the next waiter, with a higher token. The old
holder is notified immediately if it is reachable, and otherwise when it next
extends its lease. Until then, only the guard in the database stops the old
holder's writes (docs/components/lock.md).

Other users of the machine can see a password on the command line. To hide it,
put the URL in the environment variable HEADRACE_LOCK_URL.

Examples:
  headrace lock ls --url redis://127.0.0.1:6379
  headrace lock ls --url ./locks.sqlite --json |
    jq -r 'select(.waiting > 100).key'
  headrace lock show sku:1 --url postgres://db/shop
  headrace lock break sku:1 --url redis://127.0.0.1:6379
  headrace lock break pool --id 'web1:4242:9f2c…/17' \\
    --url redis://127.0.0.1:6379
`

const breakHelp = `
Exits with code 1 if the lock was not held.
${exitCodesHelp}`

export function addLock(program: Command): void {
  const group = program
    .command('lock')
    .description('locks: list, show, break')
    .addHelpText('after', help + exitCodesHelp)

  addEngineOptions(group.command('ls').description('list the locks that are held or have waiters, by key'))
    .option('--max <n>', 'maximum number of locks to list', integerParser(1, 100_000), 1_000)
    .option('--scan', 'Redis: scan all keys, to also find locks that are missing from the index')
    .addHelpText('after', exitCodesHelp)
    .action(wrapAction<ListFlags>(async ({ terminal, options }) => (await import('./actions.ts')).list(terminal, options)))

  addEngineOptions(group.command('show').description('show who holds a lock').argument('<key>', "the lock's key, as shown by ls"))
    .addHelpText('after', exitCodesHelp)
    .action(
      wrapAction<LockFlags>(async ({ terminal, options, args: [key = ''] }) => (await import('./actions.ts')).show(terminal, options, key)),
    )

  addEngineOptions(
    group.command('break').description('take a lock away from its holders').argument('<key>', "the lock's key, as shown by ls"),
  )
    .option('--id <id>', 'break only the lease of this holder; show prints the ids')
    .option('--yes', 'skip the confirmation prompt')
    .addHelpText('after', breakHelp)
    .action(
      wrapAction<BreakFlags>(async ({ terminal, options, args: [key = ''] }) =>
        (await import('./actions.ts')).breakCommand(terminal, options, key),
      ),
    )
}

function addEngineOptions(command: Command): Command {
  return command
    .addOption(
      new Option('--url <place>', 'location of the locks: redis://…, postgres://…, etcd://…, or a SQLite file').env('HEADRACE_LOCK_URL'),
    )
    .option('--prefix <text>', 'redis, etcd: the key prefix (default: headrace:lock: on Redis, headrace/ on etcd)')
    .option('--schema <name>', 'postgres: the schema of the tables, if your program sets the schema option')
    .option('--json', 'print JSON to stdout, one lock per line')
}
