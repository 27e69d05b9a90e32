age-encryption.org/v1
-> X25519 EKwLqBm+xoF2Ns4w7nwpG1mO/FVrU7/30pOc2ymUj1w
Aj+vSaJORx48Pvbs4E/hqRIPjdVDUjClnBOc0uYgbU4
-> quorate-backup-2
p2nZrPvwnetHFsLR4TfttjfyxvDxDPdIw02uXMyCRnw
-> sN)5a[-grease F N{si5 X%A<i <*.{j6
ZV+smPZQsjHX4JPNNiDNuErbWwhwkgIkSjQZnUD6yKjB3urmVoe45skGm0lLMNjt
yA
--- GjIM/o7BJQHtKc5+/+0Rz9CkWBxdgYDkdR/yQkRFICY
ˆŒ~¨E¼˜±³¶HyIYØ£žWß­jÕçM_x	åÓÉxñ„Ù{=­’‚#w#¡÷8`ü\>‡Ñ~
]lœ³5rìø“¡£<ÔÀ±ÞŽ`S®Y!ºäpÁØ¤Nk	±¶Šl¥J4’—A×>ÒÐ…tc.¿Ÿ!Ã1žaãS./ƒÓ¿Ôµcf„ñ×Hz±¾Á	ˆjÒï8ÛB«lßWºª2gCœì"–ÕxEÕçKKâÃJ¡ Œ²­ò´a´›¦Õü=z*ìñ«wÐjƒØ¤S$’Ž±Jì"^ûÙgÆž¾ô`-“#vû¶õõ0˜ø8ªi6LÓ..@uÔ‹°
@1ù…Åöó,GÚJ…matÂ—+=–Z-.MO¢ðò½¢?xŠµÏçdÕdßºpWA\ÐÚ„™·ÓN*ã¿¢Ä¸¾AÜ#§Ó¨“M´Þ>ÑÑåÏ“>DñR*‘2G4éM£/=²bdy$lDë^Ÿçy®ÙäáuðÁþæj(R_Ü “:/$EÁ8¾¡ä½æPnC£ÖbÚŽI<L‘I]7ÓVç4¦6a=2ÑÈÆí oÝÖ„o"º^C³›÷¤|šExèŠ×AöÑÑ®|þ?xßÌ Â%Ê@»H¸;=G!>—fC´Ä¦lf*^ÐkEx b9)•À€8GE0ö†¥D7ž¼¨ˆ¡°²ÔêéÓ