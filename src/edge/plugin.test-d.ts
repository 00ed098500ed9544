/** Type tests for the Fastify plugin. */
import { fastify } from 'fastify'
import { describe, expectTypeOf, it } from 'vitest'
import { headrace, type HeadraceOptions } from './index.ts'

describe('the plugin', () => {
  it('asks nothing of the type of a server, which may be that of another version of Fastify', () => {
    expectTypeOf(headrace).toExtend<(server: object, options: HeadraceOptions) => Promise<void>>()
  })

  it('is registered with its own options and no others', () => {
    void fastify().register(headrace, { app: './app.ts', prefix: '/shop' })
    // @ts-expect-error the app is missing
    void fastify().register(headrace, { prefix: '/shop' })
    // @ts-expect-error there is no such option
    void fastify().register(headrace, { app: './app.ts', prefx: '/shop' })
  })
})
