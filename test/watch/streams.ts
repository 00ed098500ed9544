/** Reads live queries of `scores.ts` over HTTP, and checks what the watchers have received. */
import { get, type IncomingMessage } from 'node:http'
import { EventStreamParser } from '../../src/client/event-stream-parser.ts'
import { afterTest } from '../support/apps.ts'

export interface TestStream {
  readonly name: string
  readonly response: IncomingMessage
  /** All events as text, including comments. */
  readonly events: string[]
  readonly points: number[]
  lastId: string
  /** The code in the event `problem`, or in the response if it is no stream. */
  problem: string | null
  isClosed: boolean
}

/** Resolves when the head of the response has arrived. The stream does not reconnect. */
export async function openStream(url: string, name: string, headers: Record<string, string> = {}): Promise<TestStream> {
  const response = await new Promise<IncomingMessage>((resolve, reject) => {
    const options = { agent: false, headers: { accept: 'text/event-stream', connection: 'keep-alive', ...headers } }
    get(`${url}/queries/score.get?name=${name}`, options, resolve).on('error', reject)
  })
  afterTest(() => response.destroy())
  const stream: TestStream = { name, response, events: [], points: [], lastId: '', problem: null, isClosed: false }
  let rest = ''
  response.setEncoding('utf8').on('data', (text: string) => {
    const events = (rest + text).split('\n\n')
    rest = events.pop() as string
    for (const event of events) {
      stream.events.push(event)
      const [, id, data] = /^(?:id: (.+)|retry: \d+\nevent: problem)\ndata: (.+)$/.exec(event) ?? []
      if (data === undefined) continue
      if (id === undefined) stream.problem = JSON.parse(data).code
      else stream.points.push(JSON.parse(data).points)
      stream.lastId = id ?? stream.lastId
    }
  })
  response.on('error', () => {})
  response.on('close', () => {
    if (response.statusCode !== 200 && response.complete) stream.problem = JSON.parse(rest).code
    stream.isClosed = true
  })
  return stream
}

interface SharedEntry {
  readonly name: string
  readonly ticket: string
  readonly digest?: string | undefined
}

export async function ticketFor(url: string, name: string, headers: Record<string, string> = {}): Promise<SharedEntry> {
  const response = await fetch(`${url}/queries/score.get?name=${name}`, { headers: { accept: 'text/event-stream; ticket=1', ...headers } })
  return { name, ticket: /^event: ticket\ndata: (.+)/.exec(await response.text())?.[1] ?? 'none' }
}

/** Opens a shared stream. For each entry, `entries` lists the points, 'unchanged', and the code of the problem. */
export async function openShared(url: string, list: readonly SharedEntry[], headers: Record<string, string> = {}) {
  const search = list.map(({ name, ticket, digest = '' }, number) => `${number}=${ticket},${digest},score.get%3Fname%3D${name}`).join('&')
  const response = await new Promise<IncomingMessage>((resolve, reject) => {
    const options = { agent: false, headers: { accept: 'text/event-stream', connection: 'keep-alive', ...headers } }
    get(`${url}/queries/_shared?${search}`, options, resolve).on('error', reject)
  })
  afterTest(() => response.destroy())
  const [entries, digests, parser] = [list.map((): unknown[] => []), [] as (string | undefined)[], new EventStreamParser()]
  response.on('error', () => {})
  response.on('data', (chunk: Buffer) => {
    for (const { type, data, id } of parser.push(chunk)) {
      const [kind, number] = type.split(' ')
      entries[Number(number)]?.push(kind === 'unchanged' ? kind : JSON.parse(data)[kind === 'result' ? 'points' : 'code'])
      digests[Number(number)] = id
    }
  })
  return { response, entries, digests }
}

/**
 * The checker, for scores that only grow. Returns a line for each watcher whose results repeat or go back, or whose
 * last result is not that of a fresh query.
 */
export async function faultsOf(
  watchers: readonly Pick<TestStream, 'name' | 'points'>[],
  query: (name: string) => Promise<{ readonly points?: unknown }>,
): Promise<string[]> {
  const faults: string[] = []
  for (const { name, points } of watchers) {
    const { points: truth } = await query(name)
    if (points.some((each, index) => each <= (points[index - 1] ?? -1))) faults.push(`a watcher of ${name} got ${points.join()}`)
    if (points.at(-1) !== truth) faults.push(`a watcher of ${name} ends at ${points.at(-1)}, and the query returns ${truth}`)
  }
  return faults
}
