/** The command line. Each subcommand has its own folder, in which `command.ts` defines its flags. */
import { Command, CommanderError } from 'commander'
import { flushAndExit, reportError } from './shell/subcommand-runner.ts'
import { exitCodes, exitCodesHelp, usageError } from './shell/exit-codes.ts'
import { version } from '../../process/package-info.ts'
import { createTerminal, ignoreBrokenPipes, withTimes } from './shell/terminal.ts'

const help = `
Examples:
  headrace demo flash-sale --kill 3      see what Headrace does
  headrace new shop                      create a small working project
  headrace start app.ts                  serve an app on http://127.0.0.1:8080
  headrace console                       open its console in the browser
  headrace run worker.ts                 run any TypeScript program
  headrace load post.like --input '{ post: "p", fan: "f" + i }'
  headrace balance --node http://10.0.0.5:8080   HAProxy in front of all nodes
  headrace plan run.json --rate 5000     estimate the nodes for this rate
  headrace dlq ls                        list commands that failed permanently
  headrace scheduled ls                  list follow-ups and schedules
  headrace backup backups/monday         back up a running app
  headrace migrate app.ts                create PostgreSQL/MySQL/MariaDB tables
  headrace partitions set 8 app.ts       change the number of partitions
  headrace tx ls app.ts                  list transactions in doubt
  headrace saga ls --url postgres://…    list parked and running sagas
  headrace lock ls --url redis://…       list locks and their holders
  headrace queue ls --url postgres://…   show the depth of message queues
  headrace doctor                        check that this machine can run a node

Run headrace <command> --help for the details of a command.
${exitCodesHelp}`

/** The subcommands, in the order in which the help lists them. */
const commands: Readonly<Record<string, () => Promise<(program: Command) => void>>> = {
  new: async () => (await import('./new/command.ts')).addNew,
  start: async () => (await import('./start/command.ts')).addStart,
  console: async () => (await import('./console/command.ts')).addConsole,
  run: async () => (await import('./run/command.ts')).addRun,
  demo: async () => (await import('./demo/command.ts')).addDemo,
  load: async () => (await import('./load/command.ts')).addLoad,
  balance: async () => (await import('./balance/command.ts')).addBalance,
  plan: async () => (await import('./plan/command.ts')).addPlan,
  dlq: async () => (await import('./dlq/command.ts')).addDlq,
  scheduled: async () => (await import('./scheduled/command.ts')).addScheduled,
  outcomes: async () => (await import('./outcomes/command.ts')).addOutcomes,
  backup: async () => (await import('./backup/command.ts')).addBackup,
  restore: async () => (await import('./restore/command.ts')).addRestore,
  migrate: async () => (await import('./migrate/command.ts')).addMigrate,
  nodes: async () => (await import('./nodes/command.ts')).addNodes,
  partitions: async () => (await import('./partitions/command.ts')).addPartitions,
  tx: async () => (await import('./tx/command.ts')).addTx,
  saga: async () => (await import('./saga/command.ts')).addSaga,
  lock: async () => (await import('./lock/command.ts')).addLock,
  queue: async () => (await import('./queue/command.ts')).addQueue,
  doctor: async () => (await import('./doctor/command.ts')).addDoctor,
  version: async () => (await import('./version/command.ts')).addVersion,
}

ignoreBrokenPipes()

const asJson = process.argv.includes('--json')
const commandName = process.argv.slice(2).find((word) => word !== '--json') ?? ''
const program = new Command()
  .name('headrace')
  .description(
    'High-concurrency writes for TypeScript: every accepted write is applied once, in order per key, in all of its databases or in none.',
  )
  .version(version, '-V, --version', 'print the version')
  .helpOption('-h, --help', 'show this help')
  .option('--json', 'print JSON to stdout and human-readable text to stderr')
  // By default, Commander does not wrap a description with fewer than 40 columns. The longest commands leave only 38 of 80.
  .configureHelp({ minWidthToWrap: 30 })
  .addHelpText('after', help)
  .exitOverride()
  .configureOutput({ outputError: () => {} })

// All subcommands are needed only to print the help, or to suggest a correction for a mistyped name.
const needed = Object.entries(commands).filter(([name]) => name === commandName || !Object.hasOwn(commands, commandName))
for (const add of await Promise.all(needed.map(([, load]) => load()))) add(program)

try {
  await program.parseAsync(withProgramArguments(process.argv.slice(2)), { from: 'user' })
} catch (error) {
  if (!(error instanceof CommanderError)) throw error
  const wasHelpPrinted = ['commander.helpDisplayed', 'commander.version', 'commander.help'].includes(error.code)
  if (error.exitCode === 0) await flushAndExit(exitCodes.ok)
  // If a command group is called without a subcommand, Commander has already printed the help, which shows what is missing.
  if (wasHelpPrinted) await flushAndExit(exitCodes.usage)
  const [message = '', ...suggestion] = error.message.replace(/^error: /, '').split('\n')
  const suggestionText = suggestion.join(' ').replace(/^\((.*)\)$/, '$1 ')
  const hint = `${suggestionText}See ${commandPath()} --help.`
  const terminal = createTerminal(asJson)
  const logs = ['start', 'run', 'balance'].includes(commandName)
  await flushAndExit(reportError(logs ? withTimes(terminal) : terminal, usageError(message, hint)))
}

/** Returns the leading words of the command line that name a valid command, such as `headrace dlq show`. */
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

/** Inserts `--` before the file of `headrace run`, so that later options, such as `--json`, go to the user's program. */
function withProgramArguments(args: readonly string[]): string[] {
  const [command, file] = args.flatMap((word, at) => (word.startsWith('-') ? [] : [at]))
  if (command === undefined || file === undefined || args[command] !== 'run' || args.slice(0, file).includes('--')) return [...args]
  return args.toSpliced(file, 0, '--')
}
