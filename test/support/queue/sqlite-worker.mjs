/**
 * A process that publishes to a queue in a SQLite file, or consumes from that queue. Tests kill the process at a chosen
 * system call.
 *
 *   argv  { file, topic, mode: 'append' | 'acknowledge', calls, size }
 *   out   { done: n }                after each call; n calls have succeeded
 *         { done: n, failed: code }  after a failed append; the next call still runs
 *
 * Each call either appends `size` messages, or takes `size` messages and acknowledges them. Output lines are written
 * synchronously. This file imports the built package.
 */
import { writeSync } from 'node:fs'
import { sqliteQueue } from 'headrace/sqlite'

const { file, topic: name, mode, calls, size } = JSON.parse(process.argv[2])
const engine = sqliteQueue({ file })
const topic = await engine.open(name)
const print = (line) => writeSync(1, `${JSON.stringify(line)}\n`)
print({ done: 0 })

if (mode === 'append') {
  let done = 0
  for (let call = 0; call < calls; call++) {
    const messages = Array.from({ length: size }, (_, index) => call * size + index).map((n) => ({
      partition: 0,
      key: `k${n % 3}`,
      id: `m-${n}`,
      headers: {},
      body: String(n),
      publishedAt: Date.now(),
      availableAt: null,
    }))
    try {
      await topic.append(messages)
      done += 1
      print({ done })
    } catch (error) {
      print({ done, failed: error.code })
    }
  }
} else {
  const lease = await topic.lease({ group: 'g', partition: 0, ttlMs: 100 })
  for (let call = 0; call < calls; call++) {
    const messages = await lease.take({ messagesMax: size, bytesMax: 2 ** 30, waitMs: 0 })
    await lease.acknowledge(messages.at(-1).position)
    print({ done: call + 1 })
  }
}
process.exit(0)
