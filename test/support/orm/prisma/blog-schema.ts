/** A Prisma schema for each engine, and the tables that Prisma's migrations create for that schema. */
import type { OrmEngine } from '../../../../src/databases/orm-contract.ts'

const nativeFields = {
  sqlite: [],
  mysql: ['day DateTime? @db.Date', 'time DateTime? @db.Time(3)', 'zoned DateTime? @db.Timestamp(3)'],
  postgres: [
    'day DateTime? @db.Date',
    'time DateTime? @db.Time(3)',
    'zoned DateTime? @db.Timestamptz(3)',
    'uuid String? @db.Uuid',
    ...['tags String[]', 'states State[]', 'sizes BigInt[]', 'prices Decimal[]', 'dates DateTime[]', 'notes Json[]', 'files Bytes[]'],
  ],
}

export const prismaSchema = (engine: OrmEngine): string => `
datasource db {
  provider = "${engine === 'postgres' ? 'postgresql' : engine}"
}
enum State {
  draft
  live
}
model author {
  id Int @id @default(autoincrement())
  name String @unique
  posts post[]
}
model post {
  id Int @id @default(autoincrement())
  owner Int
  author author @relation(fields: [owner], references: [id])
  title String
  state State @default(draft)
  price Decimal?
  views BigInt?
  score Float?
  top Boolean?
  cover Bytes?
  meta Json?
  at DateTime?
  ${nativeFields[engine].join('\n')}
}
`

const owner = 'constraint post_owner_fkey foreign key (owner) references author (id) on delete restrict'
const uniqueName = 'create unique index author_name_key on author (name)'

export const prismaTables = {
  sqlite: `
    create table author (id integer not null primary key autoincrement, name text not null); ${uniqueName};
    create table post (id integer not null primary key autoincrement, owner integer not null, title text not null, state text not null,
      price decimal, views bigint, score real, top boolean, cover blob, meta jsonb, at datetime, ${owner})`,
  mysql: `
    create table author (id integer auto_increment primary key, name varchar(191) not null) character set utf8mb4; ${uniqueName};
    create table post (id integer auto_increment primary key, owner integer not null, title varchar(191) not null,
      state enum('draft', 'live') not null, price decimal(65, 30), views bigint, score double, top boolean, cover longblob, meta json,
      at datetime(3), day date, time time(3), zoned timestamp(3) null, ${owner}) character set utf8mb4`,
  postgres: `
    create type "State" as enum ('draft', 'live');
    create table author (id serial primary key, name text not null); ${uniqueName};
    create table post (id serial primary key, owner integer not null, title text not null, state "State" not null, price decimal(65, 30),
      views bigint, score double precision, top boolean, cover bytea, meta jsonb, at timestamp(3), day date, time time(3),
      zoned timestamptz(3), uuid uuid, tags text[], states "State"[], sizes bigint[], prices decimal(65, 30)[], dates timestamp(3)[],
      notes jsonb[], files bytea[], ${owner})`,
}
