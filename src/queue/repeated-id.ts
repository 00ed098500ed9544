/**
 * In the first format of a queue a redriven message can wait beside another one of its id. Today's
 * tables have one message for each id, so the upgrade makes dead letters of the later ones.
 */
const code = 'id-repeated'

/** In SQL: the columns code, reason and attempts of such a letter. */
export const repeatedIdReason = `'${code}', 'An earlier message with the same id was waiting when the queue was upgraded. This one was not delivered: redrive it when that one is done.', 0`

/** In SQL, of a letter `d`. A redrive merges messages of one id, so it leaves such a letter until its turn. `prefix`: of the names of the tables. */
export function isRedrivable(prefix = ''): string {
  const same = 'o.topic = d.topic and o.id = d.id and o.partition = d.partition and o.name = d.name'
  return `(d.code <> '${code}' or not exists (select 1 from ${prefix}message o where ${same})
    and not exists (select 1 from ${prefix}dead o where ${same} and (o.code <> d.code or o.n < d.n)))`
}
