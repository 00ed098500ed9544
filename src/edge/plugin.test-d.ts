/** Type tests for the Fastify plugin. */
import { fastify } from 'fastify'
import { describe, expectTypeOf, it } from 'vitest'
import { headrace, type HeadraceOptions } from './index.ts'

describe('the plugin', () => {
  it('accepts any object as the server, so that it type-checks with other versions of Fastify', () => {
    expectTypeOf(headrace).toExtend<(server: object, options: HeadraceOptions) => Promise<void>>()
  })

  it('requires the app option and refuses unknown options', () => {
    void fastify().register(headrace, { app: './app.ts', prefix: '/shop' })
    // @ts-expect-error the app is missing
    void fastify().register(headrace, { prefix: '/shop' })
    // @ts-expect-error there is no such option
    void fastify().register(headrace, { app: './app.ts', prefx: '/shop' })
  })
})
