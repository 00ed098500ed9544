/**
 * What is wrong with a running app, cause first: the answer of `headrace doctor --url`.
 *
 * It is asked when things are bad. So the questions go out side by side, none needs the
 * answer of another, and all have one time limit. A question without an answer is a
 * finding itself.
 */
import type { DeadLetter } from '../home/contract.ts'
import { pluralize } from '../std/text/format.ts'
import { fieldOf } from '../std/errors/thrown.ts'
import { late } from '../std/async/timeout.ts'
import type { NodeStatus, Operations, OwnerStatus } from './contract.ts'
import { type Asked, asked, type Finding, finding, type Level, quotedMax, type Report, reportOf, sentence } from './finding-contract.ts'
import { nodeFindings } from './node-findings.ts'

/** Longest wait for the answers, in milliseconds. The owner and the looks at databases give up earlier, and say why. */
const answerMsMax = 4_000
/** Dead letters that are read from an owner of an earlier release. */
const olderLettersMax = 100

export type Examined = Pick<Required<Operations>, 'status' | 'nodes' | 'databases' | 'troubles' | 'blockedKeys' | 'deadLetters'>

/** A check that stands earlier may be the cause of those behind it. */
const causes = [
  ...['process', 'database', 'owner', 'disk', 'held-row', 'home', 'in-doubt', 'nodes', 'events', 'blocked-keys', 'dead-letters'],
  ...['dead-events', 'commands', 'slow-command', 'tenants', 'draining', 'troubles', 'ready'],
]
const urgency: Readonly<Record<Level, number>> = { error: 0, warn: 1, unknown: 2, info: 3, ok: 3 }

export async function diagnose(node: Examined): Promise<Report> {
  const ask = <T>(question: () => Promise<T>): Promise<Asked<T>> => asked(question, answerMsMax)
  const [status, nodes, databases, troubles] = await Promise.all([
    ask(() => node.status()),
    ask(() => node.nodes()),
    ask(() => node.databases()),
    ask(() => node.troubles().catch((error: unknown) => (isUnknownCall(error) ? ofOlderOwner(node) : Promise.reject(error)))),
  ])
  // A process that runs tells the list of nodes from its memory.
  if (!('answer' in status || 'answer' in nodes || 'answer' in troubles)) return reportOf(withoutProcess(nodes))
  const reached = 'answer' in databases ? databases.answer : isUnknownCall(databases.error) ? [] : [unknownDatabases(databases.why)]
  // A look of now says more of a database than what the owner remembers.
  const isNew = ({ check }: Finding): boolean => check !== 'database' || reached.every(({ level }) => level !== 'error')
  const findings = [
    ...reached,
    ...ofNodes(nodes, reached),
    ...('answer' in troubles ? troubles.answer.filter(isNew) : [unknownTroubles(troubles.why)]),
    readiness(status, nodes),
  ]
  const place = ({ check }: Finding): number => (causes.includes(check) ? causes.indexOf(check) : causes.indexOf('troubles'))
  return reportOf(findings.sort((a, b) => urgency[a.level] - urgency[b.level] || place(a) - place(b)))
}

/** How a link, and a server, of an earlier release refuse what they do not have. */
const isUnknownCall = (error: unknown): boolean => ['link-broken', 'route-unknown'].includes(fieldOf(error, 'code') as string)

async function ofOlderOwner(node: Examined): Promise<Finding[]> {
  const [keys, letters] = await Promise.all([node.blockedKeys(), node.deadLetters({ after: 0, limit: olderLettersMax })])
  const blocked = keys.filter(({ retryAt }) => retryAt === null)
  const error = ({ code, message }: DeadLetter): string => `${code}: ${sentence(message.slice(0, quotedMax))}`
  const blocking = letters.find(({ blocks }) => blocks)
  const example = blocking === undefined ? '' : ` ${JSON.stringify(blocking.key)} is blocked by ${error(blocking)}`
  const dead = `${letters.length === olderLettersMax ? 'At least ' : ''}${pluralize(letters.length, 'dead letter')}.`
  const remedy = 'List the dead letters: headrace dlq ls. Remove the cause, then redrive or drop them.'
  return [
    ...(blocked.length === 0
      ? []
      : [finding('blocked-keys', 'error', `Dead letters block ${pluralize(blocked.length, 'key')}.${example}`, remedy)]),
    ...(letters[0] === undefined ? [] : [finding('dead-letters', 'error', `${dead} The oldest failed with ${error(letters[0])}`, remedy)]),
    finding(
      'troubles',
      'unknown',
      'The response comes from an earlier release of Headrace, which does not report locked rows, tenants, or what home is waiting for.',
      "Upgrade the nodes. Until then, read the owner's log.",
    ),
  ]
}

function withoutProcess({ why, error }: { readonly why: string; readonly error: unknown }): Finding[] {
  return [
    error === late
      ? finding(
          'process',
          'error',
          `The app's process does not respond. Either a handler is blocking its thread, the disk under a SQLite file hangs, the process is suspended, or it is restarting and waiting for a database. ${why}`,
          "Read this node's log. A process that hangs in a handler is killed and restarted. If the log shows nothing, check the disk and the machine.",
        )
      : finding('process', 'error', `The app is not running. ${why}`, "Read this node's log for the reason."),
    finding(
      'troubles',
      'unknown',
      'No information is available about databases, other nodes, keys or tenants.',
      'Run the check against another node, if there is one.',
    ),
  ]
}

const unknownDatabases = (why: string): Finding =>
  finding('database', 'unknown', `The databases were not checked. ${why}`, 'Run the check again.')

const unknownTroubles = (why: string): Finding =>
  finding(
    'troubles',
    'unknown',
    `The owner did not report on keys, rows, tenants and dead letters. ${why}`,
    'Run the check against the node that owns home, or read its log. To find that node: headrace nodes',
  )

function ofNodes(nodes: Asked<readonly NodeStatus[]>, databases: readonly Finding[]): Finding[] {
  if (!('answer' in nodes))
    return [finding('nodes', 'unknown', `The list of nodes is not available. ${nodes.why}`, 'Run the check against another node.')]
  const isShared = nodes.answer.length > 1
  if (isShared && databases.some(({ level }) => level === 'error'))
    return [
      finding(
        'nodes',
        'unknown',
        'Nodes discover each other through the database, so the list of nodes may be stale.',
        'Run the check against each node.',
      ),
    ]
  return nodeFindings(nodes.answer)
}

function readiness(status: Asked<OwnerStatus>, nodes: Asked<readonly NodeStatus[]>): Finding {
  const remedy = 'Fix the cause. Until then, balancers that check /readyz send no requests to this node.'
  if (!('answer' in status)) return finding('ready', 'error', `This node is not ready: it does not report its state. ${status.why}`, remedy)
  const { state, reason } = status.answer
  if (state === 'ready' && reason === null) return finding('ready', 'ok', 'This node accepts commands.')
  const drains = 'answer' in nodes && nodes.answer.some((node) => node.state === 'draining' && reason?.includes(`'${node.name}' drains`))
  const found = `This node is not ready. ${reason ?? `The app is ${state}.`}`
  return drains ? finding('ready', 'info', found) : finding('ready', 'error', found, remedy)
}
