/**
 * Distinguishes messages that have the same id.
 *
 * An id permanently identifies one piece of work, unless its topic reuses ids. In such a topic, each publication is a
 * separate *job*, which a header identifies. The job name is assigned only once, so a retried append or a redelivered
 * message is still the same job.
 *
 * Every job's status is tracked. A job without a status would otherwise show the status of the previous job with the
 * same id.
 */
import type { MessageHeaders, NewMessage, Queued, QueueMessage, Standing } from './contract.ts'
import { trackHeader } from './partition.ts'

export const jobHeader = 'headrace:job'
/**
 * A job name contains only characters that JSON does not escape. Its length is limited because the scope, id and job
 * name together must fit into the key of the inbox table in MySQL.
 */
const jobPattern = /^[\w-]{1,48}$/

export const asJob = (message: NewMessage, job: string): NewMessage => ({
  ...message,
  headers: { ...message.headers, [trackHeader]: 'true', [jobHeader]: job },
})

/** Returns '' if the header is missing or invalid. Other clients can write any value into it. */
export function jobOf({ headers }: { readonly headers?: MessageHeaders }): string {
  const job = headers?.[jobHeader]
  return job !== undefined && jobPattern.test(job) ? job : ''
}

/** A space is a safe separator, because ids never contain spaces. */
export const dedupeKey = (id: string, job: string): string => (job === '' ? id : `${id} ${job}`)

/** A *stay* identifies one period in the queue, from a publication or redrive until the message leaves the queue. */
export const queuedIdentityOf = (message: Pick<QueueMessage, 'headers' | 'publishedAt' | 'redriven'>): Queued => ({
  job: jobOf(message),
  stay: `${message.publishedAt} ${message.redriven}`,
})

/** The row has the status, and the columns of the newest queued message with the id, which are null if there is none. */
export function queueStatusFromRow({ status, headers, published_at, redriven }: Readonly<Record<string, unknown>>): Standing {
  const text = typeof status === 'string' ? status : null
  if (typeof headers !== 'string') return { status: text, queued: 'gone' }
  const message = { headers: JSON.parse(headers) as MessageHeaders, publishedAt: Number(published_at), redriven: Number(redriven) }
  return { status: text, queued: queuedIdentityOf(message) }
}

/**
 * A LIKE pattern is safe here, because JSON escapes the quotes inside values, and the header names of users cannot
 * contain a colon.
 */
export const hasHeaderSql = (column: string, header: string): string => `${column} like '%"${header}":"%'`
