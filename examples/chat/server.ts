/**
 * Serves the chat with its page.
 *
 *   npx headrace run examples/chat/server.ts
 */
import { readFile } from 'node:fs/promises'
import { closeOnSignals, serve } from 'headrace/server'
import app from './app.ts'

const server = await serve(app, {
  logLevel: 'warn',
  register(fastify) {
    const file = (name: string) => readFile(new URL(`page/${name}`, import.meta.url))
    fastify.get('/chat/', async (_request, reply) => reply.type('text/html').send(await file('index.html')))
    fastify.get('/chat/page.css', async (_request, reply) => reply.type('text/css').send(await file('page.css')))
    fastify.get('/chat/page.js', async (_request, reply) => reply.type('text/javascript').send(await file('page.js')))

    // The page has no bundler, so the browser loads the modules of headrace/client as they are in the package.
    const modules = new URL('..', import.meta.resolve('headrace/client'))
    fastify.get<{ Params: { '*': string } }>('/headrace/*', async ({ params: { '*': path } }, reply) => {
      const code = /^(client|chunks)\/[\w-]+\.js$/.test(path) ? await readFile(new URL(path, modules)).catch(() => null) : null
      return code === null ? reply.code(404).send() : reply.type('text/javascript').send(code)
    })
  },
})
closeOnSignals(server)
console.log(`Open ${server.url}/chat/ in two windows.`)
