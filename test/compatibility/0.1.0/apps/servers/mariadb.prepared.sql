xa start 'jih9spz2znoz_n_2fjps2in1_ro5hnc_1','orders';
INSERT INTO `headrace_branch` VALUES ('jih9spz2znoz_n_2fjps2in1_ro5hnc_1','orders','committed',11,'2026-12-25 21:56:53.250');
INSERT INTO `orders` VALUES (11,'decided','default');
xa end 'jih9spz2znoz_n_2fjps2in1_ro5hnc_1','orders';
xa prepare 'jih9spz2znoz_n_2fjps2in1_ro5hnc_1','orders';
