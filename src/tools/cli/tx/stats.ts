/**
 * Implements `headrace tx stats`, which prints the measured success rates of a running node's transactions next to the
 * rates that a model predicts.
 */
import { measuredShare, type Share, successOfTry, successWithRetries } from '../../../components/transaction/success-rate-model.ts'
import { formatCount } from '../../../std/text/format.ts'
import { CliError, exitCodes } from '../shell/exit-codes.ts'
import { type MetricSample, parseSamples } from '../shell/prometheus-text.ts'
import { requestNode } from '../shell/node-requests.ts'
import { formatPercent, formatTable, type Terminal } from '../shell/terminal.ts'

export interface StatsFlags {
  readonly url: string
  readonly retries: number
}

const attemptsName = 'headrace_transaction_attempts_total'
const failuresName = 'headrace_transaction_failures_total'

interface DatabaseStatistics {
  readonly database: string
  readonly attempts: number
  readonly failures: Readonly<Record<string, number>>
  /** The fraction of transaction attempts that did not fail in this database (pᵢ in the model that predicts success rates). */
  readonly success: number
}

interface DatabaseSetStatistics {
  readonly databases: readonly string[]
  readonly attempts: number
  readonly commits: number
  /** The attempts that their callers cancelled. They are excluded from the success rates, because no database made them fail. */
  readonly withdrawn: number
  readonly transactions: number
  readonly measuredTry: Share
  readonly predictedTry: number
  readonly measured: Share
  readonly predicted: number
}

export interface TransactionStatistics {
  readonly databases: readonly DatabaseStatistics[]
  readonly sets: readonly DatabaseSetStatistics[]
  readonly protocols: Readonly<Record<string, number>>
}

export async function stats(terminal: Terminal, { url, retries }: StatsFlags): Promise<number> {
  const { status, text } = await requestNode({ url }, 'GET', '/metrics')
  if (status !== 200 || !text.includes(`# TYPE ${attemptsName} `))
    throw new CliError(
      exitCodes.failed,
      'metrics-missing',
      `${url}/metrics has no transaction metrics.`,
      'It must be a Headrace node of this version. In a process of your own, coordinator.stats() has the same figures.',
    )
  const statistics = computeStatistics(parseSamples(text, 'headrace_transaction_'), retries)
  terminal.printJson({ url, retries, ...statistics })
  printStatistics(terminal, statistics, retries)
  return exitCodes.ok
}

export function computeStatistics(samples: readonly MetricSample[], retries: number): TransactionStatistics {
  const attempts = samples.filter(({ name }) => name === attemptsName)
  const failureSamples = samples.filter(({ name }) => name === failuresName)
  const sum = (list: readonly MetricSample[], matchesLabels: (labels: MetricSample['labels']) => boolean = () => true): number =>
    list.reduce((total, { labels, value }) => total + (matchesLabels(labels) ? value : 0), 0)
  const keys = [...new Set(attempts.map(({ labels }) => labels['databases'] ?? ''))].filter((key) => key !== '').sort()
  const names = [...new Set(keys.flatMap((key) => key.split('+')))].sort()
  const databases = names.map((database): DatabaseStatistics => {
    const databaseAttempts = sum(attempts, ({ databases: set = '', end }) => set.split('+').includes(database) && end !== 'withdrawn')
    const failures = Object.fromEntries(
      ['statement', 'prepare', 'commit'].map((kind) => [
        kind,
        sum(failureSamples, (labels) => labels['database'] === database && labels['kind'] === kind),
      ]),
    )
    const failed = Object.values(failures).reduce((total, each) => total + each, 0)
    return {
      database,
      attempts: databaseAttempts,
      failures,
      success: databaseAttempts === 0 ? 1 : Math.max(0, 1 - failed / databaseAttempts),
    }
  })
  const successes = new Map(databases.map(({ database, success }) => [database, success]))
  const sets = keys.map((key): DatabaseSetStatistics => {
    const list = attempts.filter(({ labels }) => labels['databases'] === key)
    const withdrawn = sum(list, ({ end }) => end === 'withdrawn')
    const countedAttempts = sum(list) - withdrawn
    const commits = sum(list, ({ end }) => end === 'committed')
    const transactions = sum(list, ({ end, attempt }) => attempt === 'first' && end !== 'withdrawn')
    const successRates = key.split('+').map((name) => successes.get(name) ?? 1)
    return {
      databases: key.split('+'),
      attempts: countedAttempts,
      commits,
      withdrawn,
      transactions,
      measuredTry: measuredShare(commits, countedAttempts),
      predictedTry: successOfTry(successRates),
      // If the caller cancelled a transaction during a retry, the transaction counts as not committed.
      measured: measuredShare(Math.min(commits, transactions), transactions),
      predicted: successWithRetries(successRates, retries),
    }
  })
  const protocols: Record<string, number> = {}
  for (const { labels, value } of attempts) {
    const protocol = labels['protocol'] ?? 'unknown'
    protocols[protocol] = (protocols[protocol] ?? 0) + value
  }
  return { databases, sets, protocols }
}

function printStatistics(terminal: Terminal, { databases, sets, protocols }: TransactionStatistics, retries: number): void {
  if (sets.length === 0) {
    terminal.print('The node has not finished any transaction on server databases since it started.')
    return
  }
  const dim = (names: readonly string[]): string[] => names.map((name) => terminal.style('dim', name))
  terminal.print(terminal.style('bold', 'Success of transactions'))
  const rows = sets.map((set) => [
    set.databases.join(' + '),
    formatCount(set.attempts),
    formatWithInterval(set.measuredTry),
    formatExact(set.predictedTry),
    formatCount(set.transactions),
    formatWithInterval(set.measured),
    formatExact(set.predicted),
  ])
  const heading = dim(['databases', 'attempts', 'measured', 'model', 'transactions', 'measured', `model, ${retries} retries`])
  for (const line of formatTable([heading, ...rows], ['left', 'right', 'right', 'right', 'right', 'right', 'right'])) terminal.print(line)
  terminal.print()
  terminal.print(terminal.style('bold', 'Failed attempts by cause'))
  const failureRows = databases.map(({ database, attempts, failures, success }) => [
    database,
    formatCount(attempts),
    ...['statement', 'prepare', 'commit'].map((kind) => formatCount(failures[kind] ?? 0)),
    formatExact(success),
  ])
  const failureHeading = dim(['database', 'attempts', 'statement', 'prepare', 'commit', 'success'])
  for (const line of formatTable([failureHeading, ...failureRows], ['left', 'right', 'right', 'right', 'right', 'right']))
    terminal.print(line)
  terminal.print()
  const withdrawn = sets.reduce((total, each) => total + each.withdrawn, 0)
  terminal.print(
    `  ${Object.entries(protocols)
      .map(([protocol, value]) => `${formatCount(value)} ${protocol}`)
      .join(', ')}${withdrawn > 0 ? `; ${formatCount(withdrawn)} withdrawn by their callers, and not counted above` : ''}`,
  )
}

const formatWithInterval = ({ share, low, high }: Share): string => `${formatPercent(share)} (${formatPercent(low)}–${formatPercent(high)})`
const formatExact = (share: number): string => `${(share * 100).toFixed(3)} %`
