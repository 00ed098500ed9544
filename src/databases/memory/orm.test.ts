import { MemoryParticipant, MemoryStore } from '../../entries/memory.ts'
import { ormConformance } from '../../../test/support/databases/orm-conformance.ts'

const tables = Object.fromEntries(['stat', 'sale', 'token', 'billing.Invoice'].map((name) => [name, { key: 'id' }]))

ormConformance('memory', {
  lacks: ['partial indexes', 'SQL', 'further unique keys'],
  open: async () => ({ participant: new MemoryParticipant('shop', new MemoryStore('shop', tables), { tables }), schema: 'billing' }),
})
