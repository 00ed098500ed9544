/**
 * Handles duplicate message ids in queues that are upgraded from the first storage format. In that format, a redriven
 * message can be queued together with another message that has the same id. The current tables allow only one message
 * per id, so the upgrade turns the later messages into dead letters.
 */
import { hasHeaderSql, jobHeader } from './reused-message-ids.ts'

const code = 'id-repeated'

/** The values for the columns `code`, `reason` and `attempts` of such a dead letter. */
export const repeatedIdReasonSql = `'${code}', 'An earlier message with the same id was waiting when the queue was upgraded. This one was not delivered: redrive it when that one is done.', 0`

/**
 * Returns a SQL condition that is true if the dead letter with the alias `d` may be redriven now.
 *
 * A redrive merges messages with the same id. But a dead letter with the code 'id-repeated' or with a job header may
 * share its id with a different message. Such a dead letter is redriven only if no message with its id is queued, and
 * if it is the first of the dead letters with that id.
 *
 * `sameId` returns SQL for the given table with the alias `o`, including the condition that selects the rows with the
 * id, partition and group of `d`.
 */
export const isRedrivableSql = (sameId: (table: 'message' | 'dead') => string): string =>
  `(d.code <> '${code}' and not ${hasHeaderSql('d.headers', jobHeader)} or (select 1 from ${sameId('message')} limit 1) is null
    and (select 1 from ${sameId('dead')} and (o.code = '${code}', o.n) < (d.code = '${code}', d.n) limit 1) is null)`
