/** Tests the client against several real nodes, while one node is killed and restarted. */
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { type Client, createClient } from '../../src/client/node.ts'
import { pause } from '../../src/std/async/backoff.ts'
import type social from '../../examples/social/app.ts'
import { social as app, startNode, temporaryFolder } from '../cli/headrace.ts'
import { afterTest } from '../support/apps.ts'

test('no call fails while a node is killed, and the client uses the node again after its restart', async () => {
  const folder = temporaryFolder()
  afterTest(() => folder.drop())
  const start = async (name: string, ...flags: string[]) => {
    const node = await startNode(app, join(folder.path, name), flags)
    afterTest(() => node.stop('SIGKILL'))
    return node
  }
  const [first, second] = await Promise.all([start('a'), start('b')])
  const contacted = new Set<string>()
  const client: Client<typeof social> = createClient({
    urls: [first.url, second.url],
    fetch: (url, init) => {
      contacted.add(new URL(url).origin)
      return fetch(url, init)
    },
  })

  let stopped = false
  let number = 0
  const fans = Array.from({ length: 16 }, async () => {
    while (!stopped) {
      const outcome = await client.post.like({ post: 'hello', user: `fan-${number++}` })
      expect(outcome.status).toBe('committed')
    }
  })
  const all = Promise.all(fans)
  const untilContacted = async (url: string): Promise<void> => {
    contacted.clear()
    while (!contacted.has(url)) await Promise.race([all, pause(10)])
  }
  await untilContacted(first.url)
  await first.stop('SIGKILL')
  await untilContacted(second.url)
  const again = await start('a', '--port', new URL(first.url).port)
  expect(again.url).toBe(first.url)
  const before = number
  await untilContacted(again.url)
  stopped = true
  await all
  expect(number).toBeGreaterThan(before)
})
