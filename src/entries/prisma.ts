/** `headrace/prisma`: Prisma inside commands and queries. Needs a client that Prisma 7 has generated. */
export { type PrismaAdapter, type PrismaOptions, prismaFor } from '../app/orm/prisma/prisma-for.ts'
