/**
 * Checks that `headrace start` uses the fast path unless it is disabled, and that the fast path handles the requests of
 * the real client.
 */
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
    // The responses do not show which path handled a request, but the debug output of Node's HTTP server does.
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
