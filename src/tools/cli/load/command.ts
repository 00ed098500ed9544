/** Defines `headrace load`, which sends many commands and queries to a running node and reports the results. */
import { type Command, Option } from 'commander'
import { wrapAction } from '../shell/subcommand-runner.ts'
import { exitCodesHelp } from '../shell/exit-codes.ts'
import { parseAddress, headerOption, parseDuration, parseFraction, integerParser } from '../shell/flags.ts'
import type { LoadFlags } from './run-load-test.ts'
import { defaultUrl } from '../shell/node-requests.ts'

const help = `
Inputs come from one of these options:
  --input      a JavaScript expression, or JSON. i is the index of the command,
               and random is a generator seeded with the run's seed:
               random.between(1, 5)  random.pick(['a', 'b'])  random.zipf(100)
  --generator  a module: export default (i, random) => ({ … })
               Return null to end the run.
  --from       a file with one JSON input per line, or - for stdin

Without --rate, each connection waits for a response before it sends its next
command (closed loop). With --rate, commands are due at fixed times (open loop).
Latency then counts from the due time, even if a slow response delayed sending.

With --query, each command is followed by --queries-per-command queries over the
same connections. Their parameters come from --query-input. Without that option,
a new input is generated for each query, and the fields that the query declares
are used. If you specify no command, only queries are sent.

The report compares the node's own measurements (/metrics) with the predictions
of models: the cache's hit ratio, the load left for the databases, batches, wait
time and queue depth. Under overload, it reports that there is no steady state.

A command that gets no response, a 429 or a 503 is resent with the same
Idempotency-Key. The server applies each command once.

Examples:
  headrace load order.buy --requests 20000 \\
    --input '{ sku: "sku-" + random.zipf(10), buyer: "b" + i % 1000,
               quantity: 1 }'
  headrace load order.buy --generator orders.ts --duration 30s --rate 2000
  headrace load order.buy --query stock.left --queries-per-command 10 \\
    --duration 20s \\
    --input '{ sku: "sku-" + random.zipf(100), buyer: "b" + i % 1000,
               quantity: 1 }'
  headrace load --query stock.left --input '{ sku: "sku-" + i % 10 }' \\
    --rate 5000
  headrace load stock.put --from stock.ndjson --bulk
  generate | headrace load order.buy --from - --json | jq .throughput

Exits with code 1 if a command failed, if a command or query got an error or no
response, or if a repeat got a different response. Rejections are not errors.
${exitCodesHelp}`

const defaultUrls: readonly string[] = [defaultUrl]

/** The first address on the command line replaces the default address. */
function collectAddress(text: string, previous: readonly string[]): readonly string[] {
  return previous === defaultUrls ? [parseAddress(text)] : [...previous, parseAddress(text)]
}

export function addLoad(program: Command): void {
  program
    .command('load')
    .description('send many commands and queries and report the results')
    .argument('[command]', 'the name of the command, such as order.buy')
    .addOption(
      new Option('--url <address>', 'address of the node; repeat it for several nodes of one app')
        .env('HEADRACE_URL')
        .default(defaultUrls, defaultUrl)
        .argParser(collectAddress),
    )
    .addOption(headerOption())
    .option('--input <expression>', 'an expression that returns each input')
    .option('--generator <file>', 'a module that generates the inputs')
    .option('--from <file>', 'a file of inputs, one per line; - is stdin')
    .option('--query <name>', 'a query to send alongside the command, or alone, such as stock.left')
    .option('--query-input <expression>', "an expression that returns the query's parameters (default: taken from the inputs)")
    .option('--queries-per-command <n>', 'number of queries for each command (default: 1)', integerParser(1, 10_000))
    .option(
      '-n, --requests <n>',
      'number of commands, or of queries if there is no command (default: 10000, unless --duration or --from is set)',
      integerParser(1),
    )
    .option('-d, --duration <time>', 'how long to run, such as 30s or 2m', parseDuration)
    .option('-c, --connections <n>', 'number of connections, each with one request at a time', integerParser(1, 10_000), 64)
    .option(
      '-r, --rate <n>',
      'commands per second (or queries, if there is no command), regardless of responses (open loop)',
      integerParser(1, 1_000_000),
    )
    .option('--repeat <share>', 'fraction of commands that are sent twice with the same Idempotency-Key, such as 0.1', parseFraction, 0)
    .option('--bulk [lines]', 'send NDJSON with this many commands per request (default: 500)', integerParser(1, 1_000_000))
    .option('--seed <n>', 'seed for everything random in the inputs and the repeats', integerParser(0))
    .option('--id-prefix <text>', 'prefix of the Idempotency-Keys (default: random)')
    .addOption(
      new Option('--retry-for <time>', 'how long to keep resending a command that gets no response')
        .argParser(parseDuration)
        .default(30_000, '30s'),
    )
    .addOption(new Option('--timeout <time>', 'maximum time to wait for a response').argParser(parseDuration).default(60_000, '60s'))
    .option('--json', 'print the summary as one JSON object')
    .addHelpText('after', help)
    .action(
      wrapAction<LoadFlags>(async ({ terminal, options, args }) =>
        (await import('./run-load-test.ts')).load(terminal, options, args[0] ?? null),
      ),
    )
}
