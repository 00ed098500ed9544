/**
 * A process that writes to a SQLite file through one of its users, until three
 * writes were refused; a test makes an fsync fail under it.
 *
 *   argv  { user, file }
 *   out   { end: 'written' | code }  after each write
 *
 * Plain JavaScript on the built package, since Node 20 runs no TypeScript.
 */
import { writeSync } from 'node:fs'
import { sqlite, sqliteLocks, sqliteQueue, sqliteSagaLog, sqliteTransactions } from 'headrace/sqlite'

const { user, file } = JSON.parse(process.argv[2])
/** Enough of them fill the log several times. */
const text = 'x'.repeat(200_000)
const writesMax = 150
const schema = 'create table if not exists item (text text)'

/** Each opens the file, and gives its way to write. */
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
// Not by closing the file, which moves the log.
process.kill(process.pid, 'SIGKILL')
