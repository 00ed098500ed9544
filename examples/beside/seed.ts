/** Two customers, and a product that both want. */
import { prisma } from './prisma.js'

await prisma.customer.createMany({ data: ['ann', 'bob'].map((id) => ({ id, name: id })), skipDuplicates: true })
await prisma.product.createMany({ data: [{ id: 'tea', name: 'Tea', price: '4.50', stock: 1000 }], skipDuplicates: true })
await prisma.$disconnect()
