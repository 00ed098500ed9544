/**
 * Sends commands and queries through the client's retry loop. A request contains one command or query, or many commands
 * as the lines of a bulk request.
 */
import { documentOf } from '../../../client/problem-document.ts'
import { isRetryableStatus, type Request } from '../../../client/retry-loop.ts'
import { backoffMs, pause } from '../../../std/async/backoff.ts'
import { parseReply, parseResponse, transportErrorResponse, type JobResponse, type Job } from './response.ts'
import type { Transport } from './transport.ts'

export interface SendOptions {
  /** How long a request that gets no final response is retried. */
  readonly timeoutMs: number
  /** Aborting this signal stops the retries. A request in flight is still awaited. */
  readonly signal?: AbortSignal | undefined
  /** Called with the final response of each job. */
  readonly onResponse: (response: JobResponse, job: Job) => void
  /** Called for each response that causes a retry. */
  readonly onRetry: (response: JobResponse, job: Job) => void
}

export interface Sender {
  readonly commandsMax: number
  /** Resolves when each job has its final response. */
  send(jobs: readonly Job[], options: SendOptions): Promise<void>
}

export interface SenderOptions {
  readonly command: string
}

/** A response may be large and slow, so it has no overall timeout. The connection's own timeouts limit the pauses within it. */
const replyMsMax = Number.POSITIVE_INFINITY

type RequestTarget = Pick<Request<unknown>, 'method' | 'path' | 'headers' | 'body'>

function oneJobSender(transport: Transport, targetOf: (job: Job) => RequestTarget): Sender {
  return {
    commandsMax: 1,
    async send([job], { onResponse, onRetry, ...retryOptions }) {
      if (job === undefined) return
      const read = job.kind === 'query' ? parseQueryReply : parseReply
      const request = {
        ...targetOf(job),
        read,
        replyMsMax,
        onRetry: (reply: Parameters<typeof read>[0]) => onRetry(parseReply(reply), job),
      }
      const { result: response, reply } = await transport.requests.send(request, { ...retryOptions, awaitsInFlight: true })
      onResponse(response ?? parseReply(reply), job)
    },
  }
}

export function singleSender(transport: Transport, { command }: SenderOptions): Sender {
  const path = commandPath(command)
  return oneJobSender(transport, ({ id, input }) => ({
    method: 'POST',
    path,
    headers: { 'content-type': 'application/json', 'idempotency-key': id },
    body: input,
  }))
}

export function querySender(transport: Transport, query: string): Sender {
  const path = `/queries/${encodeURIComponent(query)}`
  return oneJobSender(transport, ({ input }) => ({
    method: 'GET',
    path: input === '' ? path : `${path}?${input}`,
    headers: {},
    body: null,
  }))
}

function commandPath(command: string): string {
  return `/commands/${encodeURIComponent(command)}`
}

/** Uses only the HTTP status, because a query may return any JSON, including JSON that looks like an outcome. */
const parseQueryReply: typeof parseReply = (reply) => {
  const response = parseReply(reply)
  if (reply.status === 200) return { ...response, kind: 'committed', code: null, position: null }
  return { ...response, kind: 'problem', code: response.code ?? `http-${reply.status}` }
}

const retryMsMin = 20
const retryMsMax = 1_000

/** A command is resent only if it got no response, or a retryable status, such as a refusal for lack of capacity. */
export function bulkSender(transport: Transport, { command }: SenderOptions, commandsMax: number): Sender {
  const path = commandPath(command)
  const headers = { 'content-type': 'application/x-ndjson' }
  return {
    commandsMax,
    async send(jobs, { timeoutMs, signal, onResponse, onRetry }) {
      const deadline = performance.now() + timeoutMs
      let remaining = jobs
      for (let attempt = 0; remaining.length > 0; attempt++) {
        const sent = remaining
        let body = ''
        for (const job of sent) body += `{"id":${JSON.stringify(job.id)},"input":${job.input}}\n`
        const { result: lines, reply } = await transport.requests.send(
          {
            method: 'POST',
            path,
            headers,
            body,
            read: ({ status, text }) => (status === 200 ? text.split('\n') : []),
            replyMsMax,
            onRetry: (failed) => {
              for (const job of sent) onRetry(parseReply(failed), job)
            },
          },
          { timeoutMs: Math.max(1, deadline - performance.now()), signal, awaitsInFlight: true },
        )
        const mayResend = reply.status === 200 && performance.now() < deadline && signal?.aborted !== true
        const toResend: Job[] = []
        let waitMs = 0
        for (const [index, job] of sent.entries()) {
          const response = reply.status === 200 ? parseBulkLine(lines?.[index] ?? '') : parseReply(reply)
          if (mayResend && (response.kind === 'transport' || isRetryableStatus(response.status))) {
            toResend.push(job)
            waitMs = Math.max(waitMs, Number(documentOf(response.body)?.['retryAfter'] ?? 0) * 1_000)
            onRetry(response, job)
          } else onResponse(response, job)
        }
        remaining = toResend
        if (toResend.length > 0)
          await pause(Math.min(Math.max(waitMs, backoffMs(attempt, retryMsMin, retryMsMax)), deadline - performance.now()), signal)
      }
    },
  }
}

const missingLineError = Object.assign(new Error('the bulk request ended before this line'), { code: 'line-unanswered' })

/** The line is an outcome, a `pending` response, or a problem document that contains the HTTP status. */
function parseBulkLine(line: string): JobResponse {
  if (line === '') return transportErrorResponse(missingLineError)
  const status = documentOf(line)?.['status']
  return parseResponse(typeof status === 'number' ? status : status === 'pending' ? 202 : 200, line)
}

/** Both senders must send only one job per request. */
export function mixedSender(commands: Sender, queries: Sender): Sender {
  return {
    commandsMax: 1,
    send: (jobs, options) => (jobs[0]?.kind === 'query' ? queries : commands).send(jobs, options),
  }
}
