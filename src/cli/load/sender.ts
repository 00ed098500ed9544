/** Sends commands and queries by the client: one in a request, or many commands as the lines of one request. */
import { documentOf } from '../../client/problem-document.ts'
import { isPassingStatus, type Request } from '../../client/retry-loop.ts'
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { answerIn, answerOf, transportAnswer, type Answer, type Job } from './response.ts'
import type { Transport } from './transport.ts'

export interface Sending {
  /** How long what is not answered is sent again, in milliseconds. */
  readonly timeoutMs: number
  /** Ends the tries; what is on its way is awaited. */
  readonly signal?: AbortSignal | undefined
  /** Hears the last answer of each. */
  readonly onAnswer: (answer: Answer, job: Job) => void
  /** Hears each answer after which it is sent again. */
  readonly onRetry: (answer: Answer, job: Job) => void
}

export interface Sender {
  /** How many commands go into one request. */
  readonly commandsMax: number
  /** Resolves when each has its last answer. */
  send(jobs: readonly Job[], sending: Sending): Promise<void>
}

export interface SenderOptions {
  readonly command: string
}

/** A reply may be long and take long: the connection limits the pauses in it. */
const replyMsMax = Number.POSITIVE_INFINITY

type Target = Pick<Request<unknown>, 'method' | 'path' | 'headers' | 'body'>

function alone(transport: Transport, targetOf: (job: Job) => Target): Sender {
  return {
    commandsMax: 1,
    async send([job], { onAnswer, onRetry, ...effort }) {
      if (job === undefined) return
      const read = job.kind === 'query' ? queryAnswer : answerIn
      const request = { ...targetOf(job), read, replyMsMax, onRetry: (reply: Parameters<typeof read>[0]) => onRetry(answerIn(reply), job) }
      const { answer, reply } = await transport.requests.send(request, { ...effort, gently: true })
      onAnswer(answer ?? answerIn(reply), job)
    },
  }
}

/** One command per request; the id travels in the Idempotency-Key header. */
export function singleSender(transport: Transport, { command }: SenderOptions): Sender {
  const path = commandPath(command)
  return alone(transport, ({ id, input }) => ({
    method: 'POST',
    path,
    headers: { 'content-type': 'application/json', 'idempotency-key': id },
    body: input,
  }))
}

/** One query per request: GET, with its parameters in the address. */
export function querySender(transport: Transport, query: string): Sender {
  const path = `/queries/${encodeURIComponent(query)}`
  return alone(transport, ({ input }) => ({ method: 'GET', path: input === '' ? path : `${path}?${input}`, headers: {}, body: null }))
}

function commandPath(command: string): string {
  return `/commands/${encodeURIComponent(command)}`
}

/** A query is answered with any JSON, which may look like an outcome and is none. */
const queryAnswer: typeof answerIn = (reply) => {
  const answer = answerIn(reply)
  if (reply.status === 200) return { ...answer, kind: 'committed', code: null, position: null }
  return { ...answer, kind: 'problem', code: answer.code ?? `http-${reply.status}` }
}

const retryMsMin = 20
const retryMsMax = 1_000

/** Many commands as lines of one request; each line names its id. Only those come again that had no room, or no answer. */
export function bulkSender(transport: Transport, { command }: SenderOptions, commandsMax: number): Sender {
  const path = commandPath(command)
  const headers = { 'content-type': 'application/x-ndjson' }
  return {
    commandsMax,
    async send(jobs, { timeoutMs, signal, onAnswer, onRetry }) {
      const endAt = performance.now() + timeoutMs
      let left = jobs
      for (let tries = 0; left.length > 0; tries++) {
        const sent = left
        let body = ''
        for (const job of sent) body += `{"id":${JSON.stringify(job.id)},"input":${job.input}}\n`
        const { answer: lines, reply } = await transport.requests.send(
          {
            method: 'POST',
            path,
            headers,
            body,
            read: ({ status, text }) => (status === 200 ? text.split('\n') : []),
            replyMsMax,
            onRetry: (failed) => {
              for (const job of sent) onRetry(answerIn(failed), job)
            },
          },
          { timeoutMs: Math.max(1, endAt - performance.now()), signal, gently: true },
        )
        const mayComeAgain = reply.status === 200 && performance.now() < endAt && signal?.aborted !== true
        const again: Job[] = []
        let waitMs = 0
        for (const [index, job] of sent.entries()) {
          const answer = reply.status === 200 ? lineAnswer(lines?.[index] ?? '') : answerIn(reply)
          if (mayComeAgain && (answer.kind === 'transport' || isPassingStatus(answer.status))) {
            again.push(job)
            waitMs = Math.max(waitMs, Number(documentOf(answer.body)?.['retryAfter'] ?? 0) * 1_000)
            onRetry(answer, job)
          } else onAnswer(answer, job)
        }
        left = again
        if (again.length > 0)
          await pause(Math.min(Math.max(waitMs, backoffMs(tries, retryMsMin, retryMsMax)), endAt - performance.now()), signal)
      }
    },
  }
}

const unanswered = Object.assign(new Error('the bulk request ended before this line'), { code: 'line-unanswered' })

/** A line of a bulk answer: an outcome, `pending`, or a problem document that carries the status. */
function lineAnswer(line: string): Answer {
  if (line === '') return transportAnswer(unanswered)
  const status = documentOf(line)?.['status']
  return answerOf(typeof status === 'number' ? status : status === 'pending' ? 202 : 200, line)
}

/** Commands and queries, each by a sender of its own. Both must send one in a request. */
export function mixedSender(commands: Sender, queries: Sender): Sender {
  return {
    commandsMax: 1,
    send: (jobs, sending) => (jobs[0]?.kind === 'query' ? queries : commands).send(jobs, sending),
  }
}
