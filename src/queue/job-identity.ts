/**
 * Telling messages of one id apart.
 *
 * An id names one piece of work for good, unless its topic reuses ids. There each
 * publication is a *job*, named by a header. The name is given once, so that an
 * append that is repeated, or a message that is delivered again, is the same job.
 * Jobs are tracked: a job without a status would show that of the one before.
 */
import type { MessageHeaders, NewMessage, Queued, QueueMessage, Standing } from './contract.ts'
import { trackHeader } from './partition.ts'

export const jobHeader = 'headrace:job'
/** JSON escapes none of these characters. With scope and id it must fit the key of an inbox in MySQL. */
const jobPattern = /^[\w-]{1,48}$/

export const asJob = (message: NewMessage, job: string): NewMessage => ({
  ...message,
  headers: { ...message.headers, [trackHeader]: 'true', [jobHeader]: job },
})

/** '' for none. Other clients may write anything into the header. */
export function jobOf({ headers }: { readonly headers?: MessageHeaders }): string {
  const job = headers?.[jobHeader]
  return job !== undefined && jobPattern.test(job) ? job : ''
}

/** What is done once: the id, and its job if it has one. No id has a space. */
export const dedupeKey = (id: string, job: string): string => (job === '' ? id : `${id} ${job}`)

/** A *stay* lasts from a publication or a redrive until the message leaves the queue. */
export const queuedIdentityOf = (message: Pick<QueueMessage, 'headers' | 'publishedAt' | 'redriven'>): Queued => ({
  job: jobOf(message),
  stay: `${message.publishedAt} ${message.redriven}`,
})

/** Of a row with a status, and the columns of the newest message of its id, or nulls. */
export function queueStatusFromRow({ status, headers, published_at, redriven }: Readonly<Record<string, unknown>>): Standing {
  const text = typeof status === 'string' ? status : null
  if (typeof headers !== 'string') return { status: text, queued: 'gone' }
  const message = { headers: JSON.parse(headers) as MessageHeaders, publishedAt: Number(published_at), redriven: Number(redriven) }
  return { status: text, queued: queuedIdentityOf(message) }
}

/** In SQL: whether the stored headers in this column have one of ours. JSON escapes the quotes of a value, and users' names have no colon. */
export const hasHeaderSql = (column: string, header: string): string => `${column} like '%"${header}":"%'`
