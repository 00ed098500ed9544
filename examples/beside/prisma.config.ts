/** Where Prisma's command line finds the database. */
import { defineConfig } from 'prisma/config'

export default defineConfig({ datasource: { url: process.env.DATABASE_URL } })
