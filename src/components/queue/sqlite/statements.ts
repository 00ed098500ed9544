/**
 * The SQL statements for a queue file. They are prepared once, and executed by `store.ts` and `stored-leases.ts`.
 *
 * A statement that cannot use the primary key names its index explicitly. Otherwise the query planner would scan all
 * messages of the topic (see `statements.test.ts`).
 */
import type { StatementSync } from 'node:sqlite'
import { hasHeaderSql, jobHeader } from '../reused-message-ids.ts'
import { trackHeader } from '../partition.ts'
import { isRedrivableSql } from '../legacy-duplicate-ids.ts'
import { cancelledSql, donePrefix } from '../status/status-contract.ts'

const fields = 'id, key, headers, body, published_at, available_at'
const readColumns = `partition, position, ${fields}, attempts, crashes, interrupted, redriven`
const inPartition = 'topic = ?1 and partition = ?2 and name = ?3'
const isLive = 'from_us <= ?3 and from_us + ttl_us > ?3'
const unsequenced = `message indexed by message_due where ${inPartition} and due is not null`
const job = `coalesce(headers ->> '$."${jobHeader}"', '')`
const dueOrder = 'order by due, position desc'
const redrivable = isRedrivableSql(
  (table) => `${table} o indexed by ${table}_id where o.topic = d.topic and o.id = d.id and o.partition = d.partition and o.name = d.name`,
)

export const queueStatements = {
  topicByName: 'select * from topic where name = ?1',
  topics: 'select name from topic order by name',
  addTopic: 'insert into topic (name, partitions, messages_max) values (?1, ?2, ?3)',
  setMax: 'update topic set messages_max = ?2 where n = ?1',
  setReusesIds: 'update topic set reuses_ids = ?2 where name = ?1',
  groups: 'select name from topic_group where topic = ?1 order by name',
  group: 'select paused from topic_group where topic = ?1 and name = ?2',
  addGroup: 'insert into topic_group (topic, name) values (?1, ?2) on conflict do nothing',
  addPlace: 'insert into place (topic, name, partition) values (?1, ?2, ?3)',
  setPaused: 'update topic_group set paused = ?3 where topic = ?1 and name = ?2',

  place: `select next, gone, delayed, taken, epoch, held, from_us, ttl_us from place where ${inPartition}`,
  count: `update place set next = next + ?4, gone = gone + ?5, delayed = delayed + ?6 where ${inPartition}`,
  hold: `update place set epoch = ?4, held = 1, taken = 0, from_us = ?5, ttl_us = ?6 where ${inPartition}`,
  took: `update place set taken = ?4, reached = max(reached, ?4) where ${inPartition}`,
  extend: `update place set from_us = ?5, ttl_us = ?6 where ${inPartition} and epoch = ?4 and held = 1`,
  releaseLease: `update place set held = 0 where ${inPartition} and epoch = ?4`,
  interrupt: `update message set interrupted = 1 where ${inPartition} and position between 1 and ?4`,

  join: 'insert into member (topic, name, epoch, from_us, ttl_us, is_bounded) values (?1, ?2, ?3, ?4, ?5, 1)',
  isMember: 'select 1 from member where topic = ?1 and name = ?2 and epoch = ?3',
  extendMember: 'update member set from_us = ?4, ttl_us = ?5 where topic = ?1 and name = ?2 and epoch = ?3',
  members: `select count(*) as n from member where topic = ?1 and name = ?2 and ${isLive}`,
  expiredMembers: `select epoch from member where topic = ?1 and name = ?2 and not (${isLive})`,
  leave: 'delete from member where topic = ?1 and name = ?2 and epoch = ?3',
  /** For the shared partition. ?5 is 1 if the lease's consumer died, which marks the messages as interrupted. */
  releaseMessages: `update message set holder = null, interrupted = max(interrupted, ?5) where ${inPartition} and holder = ?4 and position between 1 and (
    select iif(is_bounded, reached, next) from place join member using (topic, name) where ${inPartition} and member.epoch = ?4)`,

  /** Returns a row if more than ?4 groups have a message with this id in the partition. */
  isThere: 'select 1 from message indexed by message_id where topic = ?1 and id = ?2 and partition = ?3 limit 1 offset ?4',
  lowest: `select min(position) as position from message where ${inPartition}`,
  put: `insert into message (topic, partition, name, position, ${fields}, due, redriven, origin)
    values (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13) on conflict do nothing`,
  nextDue: `select min(due) as at from ${unsequenced}`,
  due: `select position from ${unsequenced} and due <= ?4 ${dueOrder} limit ?5`,
  move: `update message set position = ?5, due = ?6, origin = case when origin < 1 then ?5 else origin end where ${inPartition} and position = ?4`,
  delayed: `select ${readColumns}, due from ${unsequenced} and due > ?4 ${dueOrder} limit ?5`,
  // `peek` and `counts` are each a single statement, so they see a consistent snapshot even while another process
  // assigns positions to due messages. ?4 is the time by which a message must be due.
  peek: `select * from (select ${readColumns}, null as next from message where ${inPartition} and position > 0 order by position limit ?5)
    union all select * from (select ${readColumns}, (select next from place where ${inPartition}) from ${unsequenced} and due <= ?4 ${dueOrder} limit ?5) limit ?5`,
  counts: `select *, (select count(*) from ${unsequenced} and due <= ?4) as ready, (select count(*) from dead indexed by dead_origin where ${inPartition}) as dead,
    coalesce((select published_at from message where ${inPartition} and position > 0 order by position limit 1),
      (select published_at from ${unsequenced} and due <= ?4 ${dueOrder} limit 1)) as oldest from place where ${inPartition}`,
  reschedule: 'update message indexed by message_id set due = ?3 where topic = ?1 and id = ?2 and due is not null',
  byId: 'select partition, name, position, holder from message indexed by message_id where topic = ?1 and id = ?2',
  next: `select ${readColumns} from message where ${inPartition} and position > max(?4, 0) order by position limit ?5`,
  free: `select ${readColumns} from message where ${inPartition} and position > 0 and holder is null order by position limit ?4`,
  claim: `update message set holder = ?5 where ${inPartition} and position = ?4`,
  record: `update message set attempts = ?5, crashes = ?6, interrupted = 0 where ${inPartition} and position = ?4`,
  /** Among messages without a key, deletes only those that the lease with epoch ?6 holds. */
  remove: `delete from message where ${inPartition} and position between ?4 and ?5 and (partition >= 0 or holder = ?6)`,
  drop: `delete from message where ${inPartition} and position = ?4`,
  purgeEnd: `select coalesce(max(position), 0) as upTo from (select position from message where ${inPartition} and position between 1 and ?4 order by position limit ?5)`,
  purge: `delete from message where ${inPartition} and position between 1 and ?4`,

  scheduleRecord: "select substr(name, length(?1) + 1) as field, at from schedule where name >= ?1 and name < ?1 || '!'",
  setScheduleField: 'insert into schedule (name, at) values (?1, ?2) on conflict do update set at = ?2',

  status: 'select status from status where topic = ?1 and name = ?2 and id = ?3',
  keepStatus: `insert into status (topic, name, id, status, until) values (?1, ?2, ?3, ?4, ?5)
    on conflict do update set status = excluded.status, until = excluded.until`,
  /** In a query with max(), SQLite takes the other columns from the row that has the maximum: the newest message. */
  standing: `select (select status from status where topic = ?1 and name = ?2 and id = ?3) as status, m.* from topic_group g, (
    select headers, max(published_at) as published_at, redriven from message indexed by message_id where topic = ?1 and name = ?2 and id = ?3) m
    where g.topic = ?1 and g.name = ?2`,
  /**
   * Stores 'cancelled' for the tracked messages at positions ?4 to ?5, with the expiry time ?6. An existing 'done'
   * status is kept, unless it belongs to another job.
   */
  keepCancelled: `insert into status (topic, name, id, status, until) select topic, name, id, ${cancelledSql(job)}, ?6 from message
    where ${inPartition} and position between ?4 and ?5 and ${hasHeaderSql('headers', trackHeader)}
    on conflict do update set status = excluded.status, until = excluded.until
    where not (status like '${donePrefix}%' and excluded.status = ${cancelledSql("coalesce(status ->> 'job', '')")})`,
  hasJob: `select 1 from message indexed by message_id where topic = ?1 and name = ?2 and id = ?3 and ${job} = ?4`,
  dropStatus: `delete from status where (topic, name, id) in (select topic, name, id from status indexed by status_until where until < ?1 order by until limit ?2)`,

  bury: `insert into dead (topic, partition, name, position, ${fields}, redriven, origin, code, reason, attempts, died_at)
    select topic, partition, name, position, ${fields}, redriven, origin, ?5, ?6, ?7, ?8 from message where ${inPartition} and position = ?4
    on conflict do nothing`,
  dead: 'select * from dead indexed by dead_order where topic = ?1 and name = ?2 and n > ?3 order by n limit ?4',
  deadFirst: `select * from dead d indexed by dead_origin where topic = ?1 and name = ?2 and ${redrivable} order by partition, origin limit ?3`,
  deadOne: `select * from dead d where topic = ?1 and name = ?2 and n = ?3 and ${redrivable}`,
  dropDead: 'delete from dead where topic = ?1 and name = ?2 and n = ?3',
} as const

export type QueueStatements = { readonly [K in keyof typeof queueStatements]: StatementSync }
