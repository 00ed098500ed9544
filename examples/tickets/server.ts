/**
 * Serves the shop with its seat map, starts the stand-in services, and puts one event on sale.
 *
 *   npx headrace run examples/tickets/server.ts
 */
import { readFile } from 'node:fs/promises'
import { closeOnSignals, serve } from 'headrace/server'
import app, { create } from './app.ts'
import './services.ts'

const server = await serve(app, {
  logLevel: 'warn',
  register(fastify) {
    const file = (name: string) => readFile(new URL(`page/${name}`, import.meta.url))
    fastify.get('/seats/', async (_request, reply) => reply.type('text/html').send(await file('index.html')))
    fastify.get('/seats/page.css', async (_request, reply) => reply.type('text/css').send(await file('page.css')))
    fastify.get('/seats/page.js', async (_request, reply) => reply.type('text/javascript').send(await file('page.js')))

    // An EventSource sends cookies, but no headers of your own. A real proxy would set this header from a session cookie.
    fastify.addHook('onRequest', async ({ url, headers }) => {
      if (url.startsWith('/queries/seat.map?')) headers['x-forwarded-user'] ??= 'visitor'
    })
  },
})
closeOnSignals(server)

// After a restart, the event already exists, and this command is rejected.
await app.submit(create, { event: 'gala', seats: 48, cents: 2500, holdSeconds: 30 }, { tenant: 'olga', caller: { id: 'olga' } })
console.log(`Open ${server.url}/seats/ in two windows.`)
