/** The command line. Each command has a file of its own in `commands/`. */
import { Command, CommanderError } from 'commander'
import { leave, report } from './action.ts'
import { CliError, exitCodes, exitCodesHelp } from './exit.ts'
import { withProgramArguments } from './program-arguments.ts'
import { version } from '../node/package.ts'
import { createTerminal, outliveReaders, withTimes } from './terminal.ts'

const help = `
Examples:
  headrace demo flash-sale --kill 3      see what Headrace does
  headrace new shop                      create a small working project
  headrace start app.ts                  serve an app on http://127.0.0.1:8080
  headrace run worker.ts                 run any TypeScript program
  headrace load post.like --input '{ post: "p", fan: "f" + i }'
  headrace balance --node http://10.0.0.5:8080   HAProxy in front of all nodes
  headrace plan run.json --rate 5000     estimate the nodes for this rate
  headrace dlq ls                        list commands that failed permanently
  headrace backup backups/monday         back up a running app
  headrace migrate app.ts                create PostgreSQL/MySQL/MariaDB tables
  headrace tx ls app.ts                  list transactions in doubt
  headrace saga ls --url postgres://…    list parked and running sagas
  headrace lock ls --url redis://…       list locks and their holders
  headrace queue ls --url postgres://…   show the depth of message queues
  headrace doctor                        check that this machine can run a node

Run headrace <command> --help for the details of a command.
${exitCodesHelp}`

/** The commands, in the order of the help. */
const commands: Readonly<Record<string, () => Promise<(program: Command) => void>>> = {
  new: async () => (await import('./commands/new.ts')).addNew,
  start: async () => (await import('./commands/start.ts')).addStart,
  run: async () => (await import('./commands/run.ts')).addRun,
  demo: async () => (await import('./commands/demo.ts')).addDemo,
  load: async () => (await import('./commands/load.ts')).addLoad,
  balance: async () => (await import('./commands/balance.ts')).addBalance,
  plan: async () => (await import('./commands/plan.ts')).addPlan,
  dlq: async () => (await import('./commands/dlq.ts')).addDlq,
  outcomes: async () => (await import('./commands/outcomes.ts')).addOutcomes,
  backup: async () => (await import('./commands/backup.ts')).addBackup,
  restore: async () => (await import('./commands/restore.ts')).addRestore,
  migrate: async () => (await import('./commands/migrate.ts')).addMigrate,
  nodes: async () => (await import('./commands/nodes.ts')).addNodes,
  tx: async () => (await import('./commands/tx.ts')).addTx,
  saga: async () => (await import('./commands/saga.ts')).addSaga,
  lock: async () => (await import('./commands/lock.ts')).addLock,
  queue: async () => (await import('./commands/queue.ts')).addQueue,
  doctor: async () => (await import('./commands/doctor.ts')).addDoctor,
  version: async () => (await import('./commands/version.ts')).addVersion,
}

outliveReaders()

const asJson = process.argv.includes('--json')
const called = process.argv.slice(2).find((word) => word !== '--json') ?? ''
const program = new Command()
  .name('headrace')
  .description(
    'High-concurrency writes for TypeScript: every accepted write is applied once, in order per key, in all of its databases or in none.',
  )
  .version(version, '-V, --version', 'print the version')
  .helpOption('-h, --help', 'show this help')
  .option('--json', 'print JSON to stdout and human-readable text to stderr')
  // Commander wraps no description that has less than 40 columns, and the longest commands leave 38 of 80.
  .configureHelp({ minWidthToWrap: 30 })
  .addHelpText('after', help)
  .exitOverride()
  .configureOutput({ outputError: () => {} })

// Only the command that is called is loaded. The help and the suggestion for a mistyped name need all commands.
const needed = Object.entries(commands).filter(([name]) => name === called || !Object.hasOwn(commands, called))
for (const add of await Promise.all(needed.map(([, load]) => load()))) add(program)

try {
  await program.parseAsync(withProgramArguments(process.argv.slice(2)), { from: 'user' })
} catch (error) {
  if (!(error instanceof CommanderError)) throw error
  const shown = ['commander.helpDisplayed', 'commander.version', 'commander.help'].includes(error.code)
  if (error.exitCode === 0) await leave(exitCodes.ok)
  // A command group without its command shows the help, which says what is missing.
  if (shown) await leave(exitCodes.usage)
  const [message = '', ...suggestion] = error.message.replace(/^error: /, '').split('\n')
  const proposal = suggestion.join(' ').replace(/^\((.*)\)$/, '$1 ')
  const hint = `${proposal}See ${commandPath()} --help.`
  const terminal = createTerminal(asJson)
  const logs = ['start', 'run', 'balance'].includes(called)
  await leave(report(logs ? withTimes(terminal) : terminal, new CliError(exitCodes.usage, 'usage', message, hint)))
}

/** The command that was called, as far as it is one: `headrace dlq show`. */
function commandPath(): string {
  let path = 'headrace'
  let command: Command | undefined = program
  for (const word of process.argv.slice(2)) {
    command = command.commands.find((candidate) => candidate.name() === word)
    if (command === undefined) break
    path += ` ${word}`
  }
  return path
}
