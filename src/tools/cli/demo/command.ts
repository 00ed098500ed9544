/** `headrace demo flash-sale` demonstrates Headrace's guarantees on the local machine. */
import { join } from 'node:path'
import { type Command, Option } from 'commander'
import { wrapAction } from '../shell/subcommand-runner.ts'
import type { FlashSaleFlags } from './run-demo.ts'
import { exitCodesHelp } from '../shell/exit-codes.ts'
import { integerParser } from '../shell/flags.ts'
import { packageRoot } from '../../../process/package-info.ts'

const help = `
Each order changes three SQLite databases: it reduces the stock, records the
order, and debits the buyer's wallet. The server runs as a separate process.
The demo sends the orders over HTTP, a tenth of them twice with the same
Idempotency-Key, and kills the server during the sale. Then it reads the three
databases with its own SQL and compares them with the responses it received.

The sale opens with a crowd: its buyers connect, and then all order at once.
The crowd places at most half of the orders, and is smaller if the machine
allows fewer connections. The kills follow when the crowd has been served.

Without --once, the server then stays up, and the demo prints the address of its
console. A light stream of orders continues for an hour.

With --databases, the stock and the orders are in the first database listed and
the wallets in the last. For PostgreSQL or MariaDB, the demo starts servers in a
temporary directory, or uses the URLs that you pass. The app is the same.

With --nodes, several nodes share the databases, and all nodes receive orders.
The databases must be on servers, and the first PostgreSQL database is home.
Kills alternate between the owner, which applies the orders, and a standby. With
--rolling-restart, each node is then drained and restarted while orders keep
arriving.

With --partitions, the SKUs are spread over several owners, and all owners share
the wallets. This needs one PostgreSQL database, and no queue. Each kill hits a
node that owns a partition.

With --queue, the orders go through RabbitMQ, PostgreSQL or a separate SQLite
file before they are applied. With --queue kafka, the orders are published to a
broker that the demo starts, and only their outcomes are requested over HTTP.
That sale has no crowd. Kafka needs Java and Maven.

Examples:
  headrace demo flash-sale
  headrace demo flash-sale --orders 100000 --skus 1 --kill 10
  headrace demo flash-sale --databases postgres,mariadb --nodes 3 \\
    --kill 3 --kill-databases 2
  headrace demo flash-sale --databases postgres://me@db/sale,mysql://me@db/sale
  headrace demo flash-sale --nodes 3 --balancer haproxy \\
    --kill 3 --rolling-restart
  headrace demo flash-sale --nodes 3 --partitions 4 --kill 3
  headrace demo flash-sale --queue rabbitmq --kill 2 --kill-queue 2
  headrace demo flash-sale --once --json | jq .ok

Exits with code 0 if every check passes, and with code 1 otherwise.
${exitCodesHelp}`

const defaultApp = join(packageRoot(), 'examples/flash-sale/app.ts')

export function addDemo(program: Command): void {
  const group = program.command('demo').description('run a demo: a sale with a flood of orders, during which the server is killed')
  group
    .command('flash-sale')
    .description('send orders over HTTP to an app with three databases, kill the server, and check every order')
    .option('--orders <n>', 'number of orders', integerParser(1, 2_000_000), 10_000)
    .option('--skus <n>', 'number of SKUs; the first is the hot SKU', integerParser(1, 100_000), 10)
    .option(
      '--stock <n>',
      'units of each SKU (default: enough for the crowd and half of the later orders)',
      integerParser(0, 1_000_000_000),
    )
    .option('--buyers <n>', 'number of buyers', integerParser(1, 1_000_000), 1_000)
    .option('--crowd <n>', 'number of orders that open the sale at once', integerParser(0, 15_000), 5_000)
    .option('--connections <n>', 'number of concurrent connections that send the other orders', integerParser(1, 10_000), 64)
    .option('--nodes <n>', 'number of nodes that accept orders', integerParser(1, 16), 1)
    .option('--partitions <n>', 'number of partitions, each with its own owner', integerParser(1, 16), 1)
    .addOption(new Option('--balancer <program>', 'put this balancer in front of the nodes').choices(['haproxy', 'nginx']))
    .option('--kill <n>', 'how many times a node is killed with SIGKILL', integerParser(0, 1_000), 3)
    .option('--rolling-restart', 'restart the nodes one at a time, and check that no request fails')
    .option(
      '--databases <places>',
      'comma-separated list of sqlite, postgres, mariadb or URLs (default: sqlite, or postgres with several nodes or partitions)',
    )
    .option('--kill-databases <n>', "how many times one of the demo's database servers is killed with SIGKILL", integerParser(0, 1_000), 0)
    .option('--queue <place>', 'the queue that orders go through: sqlite, postgres, rabbitmq, kafka or a URL (default: no queue)')
    .option('--kill-queue <n>', 'how many times the queue server is killed with SIGKILL', integerParser(0, 1_000), 0)
    .option('--seed <n>', 'seed for orders, repeats and kills (default: random)', integerParser(0, 2 ** 32 - 1))
    .option('--data <folder>', 'directory for the databases; must be new or empty (default: a temporary directory)')
    .option('--app <file>', 'run the sale and its checks against another version of the app', defaultApp)
    .option('--once', 'exit after the verdict instead of leaving the server running')
    .option('--json', 'print the verdict as one JSON object')
    .addHelpText('after', help)
    .action(wrapAction<FlashSaleFlags>(async ({ terminal, options }) => (await import('./run-demo.ts')).runDemo(terminal, options)))
}
