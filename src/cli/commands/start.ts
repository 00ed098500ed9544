/** `headrace start app.ts`: serves an app over HTTP until it is told to stop. */
import { type Command, Option } from 'commander'
import { limitTable } from '../../app/options.ts'
import { addOldFlags } from '../../deprecated/cli/flags.ts'
import { edgeTable, serverTable } from '../../edge/options.ts'
import { act } from '../action.ts'
import { exitCodesHelp } from '../exit.ts'
import { addLimitFlags, wholeNumber } from '../flags.ts'
import { logLevels } from '../log.ts'
import type { StartOptions } from '../serve-app.ts'
import { watched } from '../watch/watched.ts'

const help = `
The file exports an app: export default defineApp({ … }). TypeScript runs as it
is, without a build.

Every limit has a flag and an environment variable (--batch-commands-max and
HEADRACE_BATCH_COMMANDS_MAX); flags weigh more. A limit that the app sets in its
code cannot be changed from outside.

SIGTERM and SIGINT stop it gracefully: what is in flight is finished, new
commands are refused. A second signal stops it at once; that loses nothing that
was acknowledged.

Examples:
  headrace start app.ts
  headrace start app.ts --watch --log-level debug
  headrace start app.ts --port 3000 --data /var/lib/shop
  headrace start app.ts --host 0.0.0.0 --operations-port 9090
  headrace start app.ts --json --log-level warn >node.log
  headrace start app.ts --batch-commands-max 1024
  headrace start app.ts --queue amqp://queue.internal

Exit code 3 when it cannot start, 1 when it had to stop by itself.
${exitCodesHelp}`

/** Processes of one node that speak HTTP. */
const edgesMax = 64
const { port: portLimit, ...serverLimits } = serverTable
const limitTables = { 'Limits of the write path:': limitTable, 'Limits of the routes:': edgeTable, 'Limits of the server:': serverLimits }

export function addStart(program: Command): void {
  const command = program
    .command('start')
    .description('serve an app over HTTP')
    .argument('<app>', 'the file of the app, such as app.ts')
    .option('--host <address>', 'where to listen; 0.0.0.0 for all addresses (127.0.0.1)')
    .option('--port <n>', `${portLimit.about} (${portLimit.default})`, wholeNumber(portLimit.min, portLimit.max))
    .addOption(
      new Option('--operations-port <n>', 'moves /admin, /metrics, /openapi.json and the probes to this port')
        .env('HEADRACE_OPERATIONS_PORT')
        .argParser(wholeNumber(portLimit.min, portLimit.max)),
    )
    .addOption(new Option('--operations-host <address>', 'where that port listens (127.0.0.1)').env('HEADRACE_OPERATIONS_HOST'))
    .option('--data <folder>', 'where the SQLite databases live (./data)')
    .addOption(
      new Option(
        '--queue <url>',
        "queue that commands go through (amqp://…, postgres://…, sqlite:file), or log that they come from (kafka://…, rocketmq://…); 'none' leaves the one used before",
      ).env('HEADRACE_QUEUE'),
    )
    .addOption(
      new Option('--log-level <level>', 'how much the log tells; debug has a line for each command (warn; info with --json)').choices(
        logLevels,
      ),
    )
    .addOption(
      new Option('--admin-token <token>', 'opens /admin to whoever sends this token; without one it is for this user alone').env(
        'HEADRACE_ADMIN_TOKEN',
      ),
    )
    .option('--edges <n>', 'processes that speak HTTP, for machines with more cores (1)', wholeNumber(1, edgesMax))
    .option('--no-short-way', "leaves all requests to Node's own HTTP parser, which is slower (env: HEADRACE_NO_SHORT_WAY=1)")
    .option('--watch', 'start again when the app, or a file that it imports, has changed')
    .option('--json', 'events and log as JSON lines on standard output')
    .addHelpText('after', help)
  for (const [heading, limits] of Object.entries(limitTables)) addLimitFlags(command, heading, limits)
  addOldFlags(command, wholeNumber(0))
  command.action(
    act<StartOptions>(
      async ({ terminal, options, words: [file = ''] }) =>
        options.watch === true && watched === null
          ? (await import('../watch/watch.ts')).watch(terminal, file)
          : (await import('../serve-app.ts')).start(terminal, options, file),
      { logs: true },
    ),
  )
}
