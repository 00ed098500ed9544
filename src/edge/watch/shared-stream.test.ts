import { Writable } from 'node:stream'
import { expect, test } from 'vitest'
import type { FastifyReply } from 'fastify'
import type { Watcher } from '../../watch/contract.ts'
import { takeOverResponse } from './event-output.ts'
import { parseEntries, type SharedHost, SharedStream } from './shared-stream.ts'

test('the entries take turns if each has a new result whenever the reader can take one', async () => {
  const written: string[] = []
  const socket = new Writable({
    highWaterMark: 1,
    write(chunk, _encoding, done) {
      written.push(...(/result (\d)/.exec(String(chunk))?.slice(1) ?? []))
      if (written.length < 9) setImmediate(done)
    },
  })
  const add = (_message: unknown, watcher: Watcher) => ({
    deliver: () => watcher.isWritable && watcher.send({ digest: 'new', body: '1' }),
    cancel() {},
  })
  const host = {
    subscriptions: { add },
    heartbeatMs: 60_000,
    setHeaders: (reply: FastifyReply) => reply,
    checkTicket: async () => {},
    acquireEntry: (_tenant: string, _stream: unknown, open: () => unknown) => open(),
    releaseEntry() {},
    onClose() {},
  } as unknown as SharedHost
  const raw = Object.assign(socket, { writeHead() {} })
  const request = { raw: { method: 'GET', headers: { accept: 'text/event-stream' } } }
  const reply = {
    raw,
    statusCode: 200,
    getHeaders: () => ({}),
    hijack: () => reply,
    send: () => takeOverResponse.call(undefined as never, request as never, reply, '', () => {}),
  } as unknown as FastifyReply
  const entries = parseEntries({ 0: 'T,,a', 1: 'T,,b', 2: 'T,,c' })
  const stream = new SharedStream(host, entries, reply, socket, async (query) => ({ query, input: '{}', tenant: '', caller: '' }))
  await expect.poll(() => written.join(''), { interval: 1 }).toBe('012012012')
  stream.destroy()
})
