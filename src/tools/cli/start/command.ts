/** Defines `headrace start app.ts`, which serves an app over HTTP until it is stopped. */
import { type Command, Option } from 'commander'
import { limitTable } from '../../../app/options.ts'
import { edgeTable, serverTable } from '../../../app/http-limits.ts'
import { wrapAction } from '../shell/subcommand-runner.ts'
import { exitCodesHelp } from '../shell/exit-codes.ts'
import { addLimitFlags, integerParser } from '../shell/flags.ts'
import { logLevels } from './console-log.ts'
import type { StartOptions } from './serve-app.ts'
import { watchInfo } from '../watch/watched-process.ts'

const shortHelp = `Usage: headrace start [options] <app>

Serves the app that a file such as app.ts exports, over HTTP. The console at
/console/ shows the running app in a browser: headrace console signs you in.

Options:
  --port <n>             port to listen on (default: ${serverTable.port.default})
  --host <address>       address to listen on (default: 127.0.0.1)
  --data <folder>        directory for the SQLite databases (default: ./data)
  --watch                restart when the app or a file that it imports changes
  --log-level <level>    error, warn, info, or debug for a line per command
  --json                 print events and the log to stdout as JSON lines
  --admin-token <token>  open /admin to any client that sends this token
  --operations-port <n>  serve /admin, /metrics and the probes on this port
  --edges <n>            number of HTTP processes (default: 1)
  --queue <url>          queue or log that commands go through

Examples:
  headrace start app.ts --watch --log-level debug
  headrace start app.ts --host 0.0.0.0 --port 3000 --data /var/lib/shop

All flags, limits and exit codes: headrace start --help --all
`

const help = `
The file must export an app: export default defineApp({ … }). TypeScript runs
without a build step.

Every limit has a flag and an environment variable (--batch-commands-max and
HEADRACE_BATCH_COMMANDS_MAX). The flag takes precedence. Neither can override a
limit that the app sets in its code.

SIGTERM and SIGINT stop the node gracefully: it finishes the work in flight and
refuses new commands. A second signal stops the node immediately. Nothing that
was acknowledged is lost.

Examples:
  headrace start app.ts
  headrace start app.ts --watch --log-level debug
  headrace start app.ts --port 3000 --data /var/lib/shop
  headrace start app.ts --host 0.0.0.0 --operations-port 9090
  headrace start app.ts --json --log-level warn >node.log
  headrace start app.ts --batch-commands-max 1024
  headrace start app.ts --queue amqp://queue.internal

Exits with code 3 if the node cannot start, and 1 if it had to stop itself.
${exitCodesHelp}`

const edgesMax = 64
const { port: portLimit, ...serverLimits } = serverTable
const limitTables = { 'Limits of the write path:': limitTable, 'Limits of the routes:': edgeTable, 'Limits of the server:': serverLimits }

export function addStart(program: Command): void {
  const command = program
    .command('start')
    .description('serve an app over HTTP')
    .argument('<app>', 'the app file, such as app.ts')
    .option('--host <address>', 'address to listen on; 0.0.0.0 for all addresses (default: 127.0.0.1)')
    .option('--port <n>', `${portLimit.about} (default: ${portLimit.default})`, integerParser(portLimit.min, portLimit.max))
    .addOption(
      new Option('--operations-port <n>', 'serve /admin, /metrics, /openapi.json and the probes on this port instead')
        .env('HEADRACE_OPERATIONS_PORT')
        .argParser(integerParser(portLimit.min, portLimit.max)),
    )
    .addOption(
      new Option('--operations-host <address>', 'address that the operations port listens on (default: 127.0.0.1)').env(
        'HEADRACE_OPERATIONS_HOST',
      ),
    )
    .option('--data <folder>', 'directory for the SQLite databases (default: ./data)')
    .addOption(
      new Option(
        '--queue <url>',
        "queue that commands go through (amqp://…, postgres://…, sqlite:file), or log that they come from (kafka://…, rocketmq://…); 'none' stops using the previous queue or log",
      ).env('HEADRACE_QUEUE'),
    )
    .addOption(
      new Option('--log-level <level>', 'log level; debug logs a line for each command (default: warn, or info with --json)').choices(
        logLevels,
      ),
    )
    .addOption(
      new Option(
        '--admin-token <token>',
        'open /admin to any client that sends this token; without a token, only the current user has access',
      ).env('HEADRACE_ADMIN_TOKEN'),
    )
    .option('--edges <n>', 'number of HTTP processes, for machines with more cores (default: 1)', integerParser(1, edgesMax))
    .option('--watch', 'restart when the app or a file that it imports changes')
    .option('--json', 'print events and the log to stdout as JSON lines')
    .option('--all', 'with --help, show all flags, limits and exit codes')
  const wantsAll = (): boolean => command.opts()['all'] === true
  command.addHelpText('after', () => (wantsAll() ? help : ''))
  const fullHelp = command.helpInformation.bind(command)
  command.helpInformation = (context) => (wantsAll() ? fullHelp(context) : shortHelp)
  command.hook('preAction', () => {
    if (wantsAll()) command.error("option '--all' needs --help")
  })
  for (const [heading, limits] of Object.entries(limitTables)) addLimitFlags(command, heading, limits)
  command.action(
    wrapAction<StartOptions>(
      async ({ terminal, options, args: [file = ''] }) =>
        options.watch === true && watchInfo === null
          ? (await import('../watch/watch.ts')).watch(terminal, file)
          : (await import('./serve-app.ts')).serveApp(terminal, options, file),
      { logs: true },
    ),
  )
}
