/** Opens a queue file, and makes or upgrades its tables in one transaction. */
import type { DatabaseSyncInstance } from '@photostructure/sqlite'
import { openToRead, type SetUp } from '../../connections/sqlite.ts'
import { sqliteError } from '../../connections/sqlite-errors.ts'
import { SqliteWriter } from '../../connections/sqlite-writer.ts'
import { HeadraceError } from '../../std/errors.ts'
import type { Lifetime } from '../../std/lifetime.ts'
import { standardGroup } from '../contract.ts'
import { withoutKey } from '../partition.ts'
import { repeatedIdReason } from '../repeated-id.ts'
import { firstQueueFormat, queueFormat, queueSchema } from './schema.ts'

const fields = 'id, key, headers, body, published_at, available_at'

/**
 * The first format has one message for all groups, and how far each group is: all up
 * to 'acked' is done, but for what is 'open'. Each group gets a copy of what it has not
 * done, at the same position. Leases end, and their epochs go on. Of two messages with
 * one id the later becomes a dead letter. A topic without groups has kept its messages for
 * its first group: it gets the default one.
 */
const upgradeSql = `
insert into place (topic, name, partition, acked, epoch, held, from_us, ttl_us)
  select topic, '${standardGroup}', partition, 0, 0, 0, 0, 0 from part where topic not in (select topic from consumers);
insert into consumers select n, '${standardGroup}', 0 from topic where n not in (select topic from consumers);
drop index message_id;
alter table message rename to first_message;
alter table place rename to first_place;
alter table consumers rename to first_group;
alter table dead drop column malformed;
alter table topic add column is_first_format integer not null default 0;
update topic set is_first_format = 1;
${queueSchema}
insert into topic_group (topic, name, paused) select topic, name, paused from first_group;
create temporary view first_copy as
  select topic, partition, name, position, ${fields}, null as due, redriven, origin from first_message join first_place using (topic, partition)
  where (position > acked or position in (select value from json_each(open))) and coalesce(only_for, name) = name
  union all
  select topic, partition, name, -n, ${fields}, available_at, 0, -n from delayed join first_place using (topic, partition);
insert into message (topic, partition, name, position, ${fields}, due, redriven, origin)
  select * from first_copy where true order by position < 0, abs(position) on conflict do nothing;
-- A conflict here is a message that has its letter already.
insert into dead (topic, partition, name, position, ${fields}, redriven, origin, code, reason, attempts, died_at)
  select topic, partition, name, position, ${fields}, redriven, origin, ${repeatedIdReason}, unixepoch() * 1000 from first_copy c
  where not exists (select 1 from message m where (m.topic, m.partition, m.name, m.position) = (c.topic, c.partition, c.name, c.position))
  order by position < 0, abs(position) on conflict do nothing;
drop view first_copy;
insert into place (topic, name, partition, next, gone, delayed, epoch)
  select l.topic, l.name, l.partition, next, next - 1 - count(m.position) + count(m.due), count(m.due), epoch
  from first_place l join part using (topic, partition) left join message m using (topic, partition, name) group by 1, 2, 3;
insert into place (topic, name, partition) select topic, name, value from topic_group, json_each('${JSON.stringify(withoutKey)}');
drop table first_message;
drop table first_place;
drop table first_group;
drop table part;
drop table delayed;`

/** `timeoutMs`: how long an upgrade waits for another process. */
export function openQueueFile(file: string, life: Lifetime, cacheKiB: number, timeoutMs: number): SqliteWriter {
  let format = 0
  const setUp: SetUp = {
    isDue(database) {
      format = formatOf(database)
      if (format !== 0 && format !== queueFormat && format !== firstQueueFormat)
        throw new HeadraceError(
          'data-version',
          `The queue in ${file} has format ${format}; this Headrace reads format ${queueFormat}. Use the version of Headrace that made it.`,
        )
      if (format === firstQueueFormat) database.exec(`pragma busy_timeout = ${timeoutMs}`)
      return true
    },
    run: (database) => database.exec(`${format === firstQueueFormat ? upgradeSql : queueSchema}; pragma user_version = ${queueFormat}`),
  }
  try {
    return new SqliteWriter(file, file, { synchronous: 'full', cacheKiB, setUp, life })
  } catch (error) {
    const known = sqliteError(file, error)
    if (format !== firstQueueFormat || known.code !== 'sql-busy') throw known
    throw new HeadraceError(
      'sql-busy',
      `The upgrade of the queue in ${file} waited up to ${timeoutMs} ms for another program that has locked the file. Try again, or raise timeoutMs.`,
      { details: { database: file }, cause: error },
    )
  }
}

/** Whether opening the file would upgrade it. */
export function isOfFirstFormat(file: string): boolean {
  const database = openToRead(file)
  try {
    database.exec('pragma busy_timeout = 5000')
    return formatOf(database) === firstQueueFormat
  } finally {
    database.close()
  }
}

const formatOf = (database: DatabaseSyncInstance): number =>
  (database.prepare('pragma user_version').get() as { user_version: number }).user_version
