/**
 * Measures how much an open console slows a node under full load. It needs the same programs as distance.bench.ts.
 *
 * One node takes turns with and without the requests of a console. No browser runs, because an operator's browser does
 * not share the node's cores. Each turn begins with all requests of its page, as if the page had just been opened.
 */
import { execFile } from 'node:child_process'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import { type Contenders, headraceOnPostgres, headraceOnSqlite } from './distance/contenders.ts'
import { shop } from './distance/workloads.ts'
import { bench, type Comparison, comparison } from './harness.ts'

/** The requests that a page repeats, each with its pause in milliseconds. They follow the calls of `useResource` in src/tools/console. */
type Polls = readonly (readonly [path: () => string, everyMs: number])[]

const everyPage: Polls = [
  [() => 'app', 15_000],
  [() => 'attention?limit=0', 5_000],
]
const overview: Polls = [
  [() => `activity?after=${Date.now() - 2_000}`, 1_000],
  [() => 'doctor', 10_000],
  [() => 'nodes', 5_000],
  [() => 'watchers', 5_000],
]
/** A filter that matches nothing is the most expensive search, because it always scans as far as it may. */
const fruitlessSearch: Polls = [[() => 'commands?id=no-such-order&limit=50', 2_000]]

const sessions = new Map<string, string>()

async function request(url: string, path: string, credential: string, method = 'GET'): Promise<string> {
  const response = await fetch(`${url}/console/api/${path}`, { method, headers: { 'headrace-console': credential } })
  const text = await response.text()
  if (!response.ok) throw new Error(`${path} responded with ${response.status}: ${text}`)
  return text
}

async function signIn(url: string): Promise<string> {
  const main = fileURLToPath(new URL('../dist/cli/main.js', import.meta.url))
  const { stdout } = await promisify(execFile)(process.execPath, [main, 'console', '--url', url, '--print'])
  return (JSON.parse(await request(url, 'session', stdout.trim().split('#ticket=')[1] ?? '', 'POST')) as { session: string }).session
}

function watching(page: Polls) {
  return async (url: string, signal: AbortSignal): Promise<void> => {
    const session = sessions.get(url) ?? (await signIn(url))
    sessions.set(url, session)
    const repeat = async ([path, everyMs]: Polls[number]): Promise<void> => {
      while (!signal.aborted) {
        await request(url, path(), session)
        await sleep(everyMs, null, { signal }).catch(() => {})
      }
    }
    await Promise.all([...everyPage, ...page].map(repeat))
  }
}

function compared(title: string, node: Contenders): Comparison {
  const load = ['/commands/order.tables', 256, 4] as const
  const goal = { atLeast: 0.97 }
  return comparison({
    unit: 'orders/s',
    rounds: 15,
    contenders: { closed: node(...load), overview: node(...load, watching(overview)), search: node(...load, watching(fruitlessSearch)) },
    figures: [
      { name: `${title}: without a console`, of: 'closed' },
      { name: '… with the overview open, relative to that', ratio: ['overview', 'closed'], goal },
      { name: '… with a search that finds nothing, relative to that', ratio: ['search', 'closed'], goal },
    ],
  })
}

export default bench('console', {
  comparisons: [compared('SQLite', headraceOnSqlite(shop(1))), compared('PostgreSQL', headraceOnPostgres(shop(1)))],
})
