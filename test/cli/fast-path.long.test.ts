/** `headrace start` has the short way, and the clients that users have send what it takes. */
import { describe, expect, it } from 'vitest'
import { createClient } from '../../src/client/index.ts'
import { afterTest, temporaryFolder } from '../support/apps.ts'
import { social, startNode } from './headrace.ts'

describe.each(['1', '2'])('with --edges %s', (edges) => {
  it.each<[string[], string, boolean]>([
    [[], edges === '1' ? '' : '0', false],
    edges === '1' ? [[], '1', true] : [['--no-short-way'], '', true],
  ])('and %j, with HEADRACE_NO_SHORT_WAY=%j Node gets the connection of a client: %s', async (flags, value, isNodes) => {
    // Answers cannot tell, but Node says so.
    const node = await startNode(social, temporaryFolder(), ['--edges', edges, ...flags], {
      environment: { NODE_DEBUG: 'http', HEADRACE_NO_SHORT_WAY: value },
    })
    afterTest(() => node.stop())
    const client = createClient({ urls: node.url })
    expect(await client.post.like({ post: 'a', user: 'ann' })).toHaveProperty('status')
    await client.query.post.stats({ post: 'a' })
    const { code, stderr } = await node.stop()
    expect([code, stderr.includes('SERVER new http connection')]).toEqual([0, isNodes])
  })
})
