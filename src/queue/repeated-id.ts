/**
 * In the first format of a queue a redriven message can wait beside another one of its id. Today's
 * tables have one message for each id, so the upgrade makes dead letters of the later ones.
 */
import { hasHeaderSql, jobHeader } from './job-identity.ts'

const code = 'id-repeated'

/** In SQL: the columns code, reason and attempts of such a letter. */
export const repeatedIdReasonSql = `'${code}', 'An earlier message with the same id was waiting when the queue was upgraded. This one was not delivered: redrive it when that one is done.', 0`

/**
 * In SQL, of a letter `d`. A redrive merges messages of one id, so it leaves such a letter, and that of a job, until its turn.
 * `sameId`: a table as `o`, and the condition for its rows with the id, partition and group of `d`.
 */
export const isRedrivableSql = (sameId: (table: 'message' | 'dead') => string): string =>
  `(d.code <> '${code}' and not ${hasHeaderSql('d.headers', jobHeader)} or (select 1 from ${sameId('message')} limit 1) is null
    and (select 1 from ${sameId('dead')} and (o.code = '${code}', o.n) < (d.code = '${code}', d.n) limit 1) is null)`
