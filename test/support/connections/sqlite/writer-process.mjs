/**
 * A process that writes to a SQLite file through one Headrace component, until three writes have failed. The test makes
 * one of the process's fsync calls fail.
 *
 *   argv  { user, file }             the component, and the file's path
 *   out   { end: 'written' | code }  one line after each write
 *
 * This file imports the built package.
 */
import { writeSync } from 'node:fs'
import { sqlite, sqliteLocks, sqliteQueue, sqliteSagaLog, sqliteTransactions } from 'headrace/sqlite'

const { user, file } = JSON.parse(process.argv[2])
/** The payload of each write. It is large enough that the writes fill the WAL several times. */
const text = 'x'.repeat(200_000)
const writesMax = 150
const schema = 'create table if not exists item (text text)'

/** The components that write to a SQLite file. Each function opens the file, and returns a function that performs one write. */
const users = {
  async queue() {
    const topic = await sqliteQueue({ file }).declare({ name: 't', partitions: 1, groups: ['g'], messagesMax: writesMax })
    return (id) => topic.append([{ partition: 0, key: 'k', id, headers: {}, body: text, publishedAt: 1, availableAt: null }])
  },
  locks() {
    const locks = sqliteLocks({ file })
    return (id) => locks.acquire({ key: id + text, id, permits: 1, limit: 1, ttlMs: 1_000, waitMs: 0, tokenFloor: 0 })
  },
  'saga log'() {
    const log = sqliteSagaLog({ file })
    return (id) => log.start({ id, name: 'saga', gid: id, input: text, owner: 'me' })
  },
  transactions() {
    const { transact } = sqliteTransactions({ file, schema })
    return () => transact((database) => database.insertMany('item', [{ text }]))
  },
  async participant() {
    const participant = await sqlite('shop', { file, schema }).connect()
    return async (id) => {
      const branch = await participant.begin({ gid: `test_${id}`, statementTimeoutMs: 10_000 })
      await branch.database.insertMany('item', [{ text }])
      await branch.commit()
    }
  },
}

const write = await users[user]()
for (let n = 0, refused = 0; n < writesMax && refused < 3; n++) {
  const end = await write(String(n)).then(
    () => 'written',
    (error) => error.code,
  )
  if (end !== 'written') refused += 1
  writeSync(1, `${JSON.stringify({ end })}\n`)
}
// Exit without closing the file, because closing would run a WAL checkpoint.
process.kill(process.pid, 'SIGKILL')
