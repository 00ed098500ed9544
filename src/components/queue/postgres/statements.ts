/** The SQL statements that the PostgreSQL queue engine sends. `sql.ts` defines the database functions that they call. */
import { hiddenSql } from '../../../connections/postgres/queue-and-lock-schema.ts'
import { scheduleRecordSql } from './schedule-sql.ts'
import { promotedMax, queueChannel, sharedQueueTables } from './sql.ts'
import { pollingStatements } from './polling-sql.ts'
import { quoteIdentifier } from '../../../std/text/sql-names.ts'

/** One `promote` statement sequences at most this many (partition, group) pairs, so that it ends within its timeout. */
const promotedPartsMax = 8

export type QueueStatements = ReturnType<typeof queueStatements>

export function queueStatements(schema: string) {
  const s = quoteIdentifier(schema)
  const call = (name: string, parameters: number): string =>
    `select * from ${s}.headrace_queue_${name}(${Array.from({ length: parameters }, (_, index) => `$${index + 1}`).join(', ')})`
  const due = (partitions: string): string => `${s}.headrace_queue_due($1, ${partitions}, ${promotedMax + 1})`
  /**
   * An append first sequences up to `promotedMax` due messages (see `sequencer.ts`). If more are due, this condition
   * skips the append, and the statement returns no row.
   */
  const unlessBehind = (partitions: string): string => `where (select coalesce(sum(n), 0) from ${due(partitions)}) <= ${promotedMax}`
  // Declare the parameter as text. Some clients would encode the value as JSON a second time if its type were json.
  const publish = `select * from ${s}.headrace_queue_publish($1, $2::text::json)`
  return {
    hidden: hiddenSql(sharedQueueTables, schema),
    tables: `select * from ${s}.headrace_queue_meta`,
    declare: call('declare_reusing', 5),
    open: `select n, partitions, messages_max, reuses_ids from ${s}.headrace_queue_topic where name = $1`,
    topics: `select name from ${s}.headrace_queue_topic order by name`,
    groups: `select name from ${s}.headrace_queue_group where topic = $1 order by name`,
    append: `${call('append', 3)} ${unlessBehind('$2')}`,
    scheduleRecord: `select ${scheduleRecordSql(s, '$1::text')}::text as record`,
    appendDue: `select ${s}.headrace_queue_append_scheduled($1, $2, $3, $4, $5, $6) as state ${unlessBehind('array[$2::integer]')}`,
    // Sequences the due messages, in the order in which appends lock the partitions. `more` is true if messages remain.
    promote: `select ${s}.headrace_queue_promote($1, partition, name), more from (
      select partition, name, n > ${promotedMax} or count(*) over () > ${promotedPartsMax} as more
      from ${due('$2')} order by partition, name collate "C" limit ${promotedPartsMax}) parts`,
    publish,
    // Returns no row if the partition is full, counting the messages that are not sequenced yet too. The message's
    // partition and id are additional parameters.
    publishCounting: `${publish} where ${s}.headrace_queue_admits($1, $3, $4)`,
    lease: call('lease', 4),
    ...pollingStatements(s),
    take: call('take', 8),
    acknowledge: call('acknowledge', 6),
    // A transaction that takes no locks and waits for the local WAL flush, which makes all earlier commits durable too. It does
    // not wait for a synchronous replica. If it did, an unavailable replica would make the server keep open every connection
    // whose client had timed out.
    written: "select pg_logical_emit_message(true, 'headrace', ''), set_config('synchronous_commit', 'local', true)",
    record: call('record', 7),
    putBack: call('put_back', 8),
    bury: call('bury', 8),
    extend: `select ${s}.headrace_queue_extend($1, $2, $3, $4, $5) as stays`,
    giveUp: `select ${s}.headrace_queue_leave($1, $2, $3, $4, $5, false)`,
    release: `select ${s}.headrace_queue_leave($1, $2, $3, $4, null, false)`,
    peek: call('peek', 4),
    delayed: call('read_delayed', 3),
    reschedule: `select ${s}.headrace_queue_reschedule($1, $2, $3) as moved`,
    cancel: `select ${s}.headrace_queue_cancel($1, $2) as cancelled`,
    keepStatus: call('report', 6),
    standing: call('standing', 3),
    counts: call('counts', 2),
    dead: call('read_dead', 4),
    redrive: `select ${s}.headrace_queue_redrive($1, $2, $3, $4) as moved`,
    drop: call('drop', 3),
    purge: `select ${s}.headrace_queue_purge_step($1, $2, $3, $4) as purged`,
    paused: `select paused from ${s}.headrace_queue_group where topic = $1 and name = $2`,
    setPaused: `with done as (update ${s}.headrace_queue_group set paused = $3 where topic = $1 and name = $2 returning topic)
      select pg_notify('${queueChannel}', topic || ' *') from done`,
  } as const
}
