import { existsSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { expect, test } from 'vitest'
import { startServer } from './server-process.ts'

/** Busy threads append to a file. They starve the main thread, which has to run before a signal takes effect. */
const busyThreads = `
  const { Worker } = require('node:worker_threads')
  const append = "const fs = require('node:fs'), file = fs.openSync(require('node:worker_threads').workerData, 'a'); for (;;) fs.writeSync(file, '.')"
  const online = Array.from({ length: 8 }, () => new Promise((resolve) => new Worker(append, { eval: true, workerData: process.argv[1] }).on('online', resolve)))
  Promise.all(online).then(() => {
    console.log('ready')
    require('node:os').setPriority(19)
    for (;;);
  })`

test.skipIf(!existsSync('/proc/self/task'))('no thread of a server runs after `pause` has returned', async () => {
  const server = await startServer({
    name: 'threads',
    stopSignal: 'SIGTERM',
    readyLine: /ready/,
    command: (directory) => ({ program: process.execPath, args: ['-e', busyThreads, join(directory, 'progress')] }),
    url: () => '',
  })
  const progress = (): number => statSync(join(server.directory, 'progress'), { throwIfNoEntry: false })?.size ?? 0
  try {
    for (let round = 0, paused = 0; round < 20; round++) {
      await expect.poll(progress, { interval: 5 }).toBeGreaterThan(paused)
      server.pause()
      paused = progress()
      await sleep(20)
      expect(progress()).toBe(paused)
      server.resume()
    }
  } finally {
    await server.stop()
  }
})
