/** Defines `headrace tx`, which lists the in-doubt transactions in the databases and lets an operator resolve them manually. */
import { type Command, Option } from 'commander'
import { wrapAction } from '../shell/subcommand-runner.ts'
import { exitCodesHelp } from '../shell/exit-codes.ts'
import { parseAddress, parseDuration, integerParser } from '../shell/flags.ts'
import { type DatabaseFlags, urlOption } from '../shell/database-arguments.ts'
import { defaultUrl } from '../shell/node-requests.ts'
import type { StatsFlags } from './stats.ts'
import type { ListFlags, ResolveFlags } from './actions.ts'

const help = `
A transaction over several databases is in doubt while one of its branches is
prepared but not yet committed or aborted. Recovery resolves it from the
evidence in the databases, within seconds after they are available again. An
operator is needed mainly for two things: bringing databases back, and repairing
a transaction that someone ended manually against its decision.

  undecided, unfinished  recovery has not reached it yet; no action is needed,
                         unless you are asked to confirm the log
  away                   one of its databases does not respond; bring it back
  home-unknown           the database that stores its decision was not specified
  heuristic              ended manually against its decision; compare and repair
                         the databases, then resolve it with 'forget'

Pass an app file, or specify each database with --url. Use the names that the
databases have in the app, because each branch carries its database's name.
An app's decisions are in its home, which only the app file identifies. Home can
be read while nodes are running. To include a decision log in etcd, specify it
by name too (--url quorum=etcd://…), or export it from the file.

--url stock=env:STOCK_URL reads the URL from that variable, where other users of
the machine cannot see the password. PGPASSWORD and MYSQL_PWD also work.

Examples:
  headrace tx ls app.ts
  headrace tx ls --url stock=postgres://db/shop --url wallet=mysql://db/wallet
  headrace tx ls app.ts --still-after 5s --json | jq '.doubts | length'
  headrace tx show shop_n1_1zk3f9q2x_04ht2b_2s app.ts
  headrace tx resolve shop_n1_1zk3f9q2x_04ht2b_2s forget app.ts
  headrace tx stats
`

const listHelp = `
Exits with code 1 if a transaction is in doubt, and with code 3 if a database
could not be queried.

A transaction in progress can appear briefly. With --still-after, a transaction
counts only if both of two checks find it.
${exitCodesHelp}`

const resolveHelp = `
  commit, abort  commit or abort the prepared branches. Refused if the database
                 that stores the decision responds with a different decision.
  forget         drop the records of a transaction that was ended manually

Exits with code 1 if the verdict is refused or the transaction remains in doubt.
${exitCodesHelp}`

const statsHelp = `
Reads /metrics of a running node, which counts the transactions of its process
since startup. The measurements are shown next to a model's predictions: if the
databases succeed with probabilities p1 … pn, an attempt over all of them
succeeds with the product of those probabilities.

Examples:
  headrace tx stats --url http://127.0.0.1:8080
  headrace tx stats --json |
    jq '.sets[] | {databases, measuredTry, predictedTry}'
${exitCodesHelp}`

export function addTx(program: Command): void {
  const group = program
    .command('tx')
    .description('transactions: list, show and resolve those in doubt, or print statistics')
    .addHelpText('after', help + exitCodesHelp)

  addDatabaseOptions(group.command('ls').description('list transactions in doubt, oldest first').argument('[app]', 'the app file'))
    .option('--deployment <name>', "list only this deployment's transactions (default: all deployments)")
    .option('--still-after <time>', 'check twice, this far apart, and list only transactions found both times', parseDuration)
    .addHelpText('after', listHelp)
    .action(
      wrapAction<ListFlags>(async ({ terminal, options, args: [app] }) =>
        (await import('./actions.ts')).list(terminal, { ...options, ...appFlag(app) }),
      ),
    )

  addDatabaseOptions(
    group
      .command('show')
      .description("show a transaction's evidence")
      .argument('<gid>', "the transaction's gid, as shown by ls")
      .argument('[app]', 'the app file'),
  )
    .addHelpText('after', exitCodesHelp)
    .action(
      wrapAction<DatabaseFlags>(async ({ terminal, options, args: [gid = '', app] }) =>
        (await import('./actions.ts')).show(terminal, { ...options, ...appFlag(app) }, gid),
      ),
    )

  addDatabaseOptions(
    group
      .command('resolve')
      .description('commit or abort a transaction, or forget one that was ended manually')
      .argument('<gid>', "the transaction's gid, as shown by ls")
      .argument('<verdict>', 'commit, abort or forget')
      .argument('[app]', 'the app file'),
  )
    .option('--yes', 'skip the confirmation prompt')
    .addHelpText('after', resolveHelp)
    .action(
      wrapAction<ResolveFlags>(async ({ terminal, options, args: [gid = '', verdict = '', app] }) =>
        (await import('./actions.ts')).resolve(terminal, { ...options, ...appFlag(app) }, gid, verdict),
      ),
    )

  group
    .command('stats')
    .description("compare measured transaction success rates with a model's predictions")
    .addOption(new Option('--url <address>', 'address of the node').env('HEADRACE_URL').default(defaultUrl).argParser(parseAddress))
    .option('--retries <n>', "number of retries in the model: the coordinator's retriesMax", integerParser(0, 100), 5)
    .option('--json', 'print the result as one JSON object')
    .addHelpText('after', statsHelp)
    .action(wrapAction<StatsFlags>(async ({ terminal, options }) => (await import('./stats.ts')).stats(terminal, options)))
}

function addDatabaseOptions(command: Command): Command {
  return command
    .addOption(urlOption())
    .option('--prefix <text>', 'etcd: key prefix of a log specified with --url (default: the prefix in the file, or headrace/)')
    .option('--data <folder>', "the data directory that contains the app's home (default: the app's setting, or ./data)")
    .option('--json', 'print the result as one JSON object')
}

const appFlag = (app: string | undefined): DatabaseFlags => (app === undefined ? {} : { app })
