/** `headrace start` has the short way, and the clients that users have send what it takes. */
import { describe, expect, it } from 'vitest'
import { createClient } from '../../src/client/index.ts'
import { afterTest, temporaryFolder } from '../support/apps.ts'
import { social, startNode } from './headrace.ts'

describe.each(['1', '2'])('with --edges %s', (edges) => {
  const oneEdge = edges === '1'
  it.each<[string[], Record<string, string>, boolean]>([
    [[], { HEADRACE_NO_FAST_PATH: oneEdge ? '' : '0' }, false],
    oneEdge ? [[], { HEADRACE_NO_FAST_PATH: '1' }, true] : [['--no-fast-path'], {}, true],
    oneEdge ? [['--no-short-way'], {}, true] : [[], { HEADRACE_NO_SHORT_WAY: '1' }, true],
  ])("and %j and %j, Node's HTTP server handles the connection: %s", async (flags, variables, isNodes) => {
    // Answers cannot tell, but Node says so.
    const node = await startNode(social, temporaryFolder(), ['--edges', edges, ...flags], {
      environment: { NODE_DEBUG: 'http', ...variables },
    })
    afterTest(() => node.stop())
    const client = createClient({ urls: node.url })
    expect(await client.post.like({ post: 'a', user: 'ann' })).toHaveProperty('status')
    await client.query.post.stats({ post: 'a' })
    const { code, stderr } = await node.stop()
    expect([code, stderr.includes('SERVER new http connection')]).toEqual([0, isNodes])
  })
})
